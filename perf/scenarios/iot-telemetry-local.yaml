extends: iot-telemetry
description: iot-telemetry scaled down to 3,000 devices, 10 gateways, 3 topics, 10 consumers per subscription
topics: 3
producers:
  count: 10
  threads: 1
keys:
  count: 3000
consumers:
  count: 10
  threads: 1
broker:
  threads: 1
