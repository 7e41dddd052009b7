# templates/prometheusrule.yaml turns these into rules, and fills in the variables of the expressions.
#
# Alerts about topics leave out the pod's labels, so that a topic that moves to another broker keeps its alert.

FolioDown:
  expr: max by (job) (up{job="$job"}) == 0 or absent(up{job="$job"})
  for: 3m
  severity: critical
  summary: No Folio server can be scraped.
  description: "Check the pods of {{ $labels.job }}, and the pod monitor's credentials."

FolioBrokerMissing:
  expr: sum by (job) (folio_cluster_member{job="$job"}) < $replicas
  for: 10m
  severity: warning
  summary: A broker is down, or has no lease in etcd.
  description: "{{ $labels.job }} has {{ $value }} of $replicas brokers."

FolioStoreRefusingWrites:
  expr: folio_store_refusing_writes{job="$job"} == 1
  for: 1m
  severity: critical
  summary: The store refuses writes.
  description: "Check the volume of {{ $labels.pod }}, or the bucket and etcd. The console shows the cause."

FolioMemoryNearlyFull:
  expr: >-
    sum by (job, pod) (
    folio_memory_used_bytes{job="$job", purpose=~"process|topics|clients|indexes|non_persistent|catalog"})
    / sum by (job, pod) (folio_memory_admission_limit_bytes{job="$job"}) > 0.85
  for: 10m
  severity: warning
  summary: New clients will soon be refused.
  description: "{{ $labels.pod }} is at {{ $value | humanizePercentage }} of that point. Raise the memory limit."

FolioProducersBlocked:
  expr: >-
    max by (job, topic, reason) (
    folio_publish_stalled{job="$job", reason!~"publishRate|waitingForExclusive|terminated"}) == 1
  for: 5m
  severity: critical
  summary: A topic accepts no messages.
  description: "The producers of {{ $labels.topic }} are blocked: {{ $labels.reason }}."

FolioSubscriptionStalled:
  expr: >-
    max by (job, topic, subscription, reason) (
    folio_subscription_stalled{job="$job", reason!~"delayed|dispatchRate"}) == 1
  for: 15m
  severity: warning
  summary: A subscription is not advancing.
  description: "{{ $labels.subscription }} of {{ $labels.topic }} is stalled: {{ $labels.reason }}."

FolioBacklogOld:
  expr: max by (job, topic) (pulsar_storage_backlog_age_seconds{job="$job"}) > $backlogAgeSeconds
  for: 5m
  severity: warning
  summary: A message has been unacknowledged for a long time.
  description: "The backlog of {{ $labels.topic }} is {{ $value | humanizeDuration }} old."

FolioMessagesDropped:
  expr: sum by (job, topic, subscription) (increase(folio_subscription_dropped_total{job="$job"}[10m])) > 0
  for: 0m
  severity: warning
  summary: A backlog quota has discarded messages.
  description: "{{ $labels.subscription }} of {{ $labels.topic }} exceeded its quota."

FolioReplicationStalled:
  expr: >-
    max by (job, topic, remote_cluster, reason) (
    folio_replication_stalled{job="$job", reason!~"replicationRate"}) == 1
  for: 10m
  severity: warning
  summary: Replication is not advancing.
  description: "{{ $labels.topic }} is not being copied to {{ $labels.remote_cluster }}: {{ $labels.reason }}."
