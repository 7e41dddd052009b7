extends: iot-telemetry-high-rate
description: 1 million devices, 500 gateways, 1 application of 20 consumers, no rate limit
messages: 4000000
rate: 0
payloadBytes: 128
producers:
  allOutstanding: 100000
  batch: 1
consumers:
  applications: 1
  count: 20
broker:
  ledgerEntries: 1000000
small:
  messages: 20000
  rate: 0
  consumers:
    applications: 1
    count: 20
