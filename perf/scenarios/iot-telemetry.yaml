description: 300,000 devices, 100 gateways, 30 topics, 20 applications of 100 consumers, 1,000 messages/s
# Two minutes at this rate.
messages: 120000
rate: 1000
timeoutSeconds: 240.0
topics: 30
payloadBytes: 64
producers:
  count: 100
  outstanding: 1000
  allOutstanding: 20000
  batch: 1000
  threads: 8
keys:
  are: devices
  count: 300000
consumers:
  kind: key-shared
  applications: 20
  count: 100
  threads: 16
warmUp:
  rounds: 1
  seconds: 20.0
broker:
  deduplication: true
  threads: 8
small:
  messages: 1000
  rate: 2000
  topics: 2
  producers:
    count: 10
    threads: 1
  keys:
    count: 3000
  consumers:
    applications: 2
    count: 10
    threads: 1
  warmUp:
    seconds: 0.2
  broker:
    threads: 1
