extends: iot-telemetry-max-rate
description: iot-telemetry-max-rate with 1 KiB messages
messages: 4000000
payloadBytes: 1024
broker:
  ledgerEntries: 1000000
