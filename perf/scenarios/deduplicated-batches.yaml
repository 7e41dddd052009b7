extends: key-shared-500x20
description: key-shared-500x20 with deduplication and Pulsar batches of up to 10 messages
producers:
  batch: 10
broker:
  deduplication: true
