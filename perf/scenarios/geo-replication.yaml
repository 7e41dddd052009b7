extends: read-completion-isolation
description: 500 producers, replicated to a second broker with 1 Exclusive consumer
broker:
  replicate: true
