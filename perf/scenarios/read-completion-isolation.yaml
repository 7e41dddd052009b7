description: 500 producers, 1 Exclusive consumer with a receive queue of 50,000
messages: 12000000
timeoutSeconds: 480.0
payloadBytes: 128
producers:
  count: 500
  outstanding: 40
consumers:
  kind: exclusive
  receiveQueue: 50000
broker:
  # About 512 MB per ledger. Acknowledged ledgers are trimmed, which limits disk usage.
  ledgerEntries: 4000000
small:
  messages: 20000
  broker:
    ledgerEntries: 5000
