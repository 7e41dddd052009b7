messages: 12000000
rate: 3.0
quiet: true
name: "7"
broker:
  cache_size: 30
  cache:
    size: 4
  ledgerEntries: 50
  new: ["a","b"]
list: [1,2]
