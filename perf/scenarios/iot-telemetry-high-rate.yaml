extends: iot-telemetry
description: 1 million devices, 500 gateways, 5 applications of 10 consumers, 30,000 messages/s
messages: 5000000
rate: 30000
timeoutSeconds: 600.0
topics: 1
producers:
  count: 500
  allOutstanding: 10000
  threads: 1
keys:
  count: 1000000
consumers:
  applications: 5
  count: 10
  threads: 1
warmUp:
  rounds: 2
  messages: 500000
  seconds: 0.0
  delaySeconds: 5.0
broker:
  threads: 1
small:
  messages: 5000
  rate: 10000
  topics: 1
  keys:
    count: 10000
  warmUp:
    messages: 1000
    seconds: 0.0
    delaySeconds: 0.1
