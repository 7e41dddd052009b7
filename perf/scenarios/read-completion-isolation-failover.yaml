extends: read-completion-isolation
description: read-completion-isolation with 2 Failover consumers
consumers:
  kind: failover
  count: 2
