extends: iot-telemetry-local
description: iot-telemetry-local with 10% of the consumers reconnecting every 30 seconds
restarts:
  everySeconds: 30.0
  fraction: 0.1
small:
  restarts:
    everySeconds: 0.1
