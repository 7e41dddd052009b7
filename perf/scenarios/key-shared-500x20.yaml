extends: read-completion-isolation
description: 500 producers, 20 Key_Shared consumers with receive queues of 1,000
consumers:
  kind: key-shared
  count: 20
  receiveQueue: 1000
