extends: iot-telemetry-max-rate
description: iot-telemetry-max-rate with 8 KiB messages
messages: 1000000
payloadBytes: 8192
broker:
  ledgerEntries: 100000
small:
  messages: 2000
