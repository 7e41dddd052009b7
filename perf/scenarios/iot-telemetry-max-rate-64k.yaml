extends: iot-telemetry-max-rate
description: iot-telemetry-max-rate with 64 KiB messages
messages: 200000
payloadBytes: 65536
broker:
  ledgerEntries: 10000
small:
  messages: 2000
