extends: read-completion-isolation
description: read-completion-isolation with 20 Shared consumers
consumers:
  kind: shared
  count: 20
  receiveQueue: 1000
