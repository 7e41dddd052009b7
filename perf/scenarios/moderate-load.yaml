extends: key-shared-500x20
description: key-shared-500x20 at 30,000 messages/s for 20 seconds, compared with the disk's sync latency
messages: 0
seconds: 20.0
rate: 30000
syncProbe: true
broker:
  storage: synced
