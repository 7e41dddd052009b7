description: Consumers start with a 1 GiB backlog while about as much again is published
messages: 2000000
payloadBytes: 1024
consumers:
  kind: key-shared
  count: 20
  after: 1048576
broker:
  ledgerEntries: 100000
small:
  messages: 10000
  consumers:
    after: 5000
  broker:
    ledgerEntries: 1000
