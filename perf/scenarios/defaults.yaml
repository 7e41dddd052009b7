# All settings and their default values. Valid ranges are in parentheses; no duration may exceed 1,000,000 s.
description: The default value of every setting

# Publishing stops at the first of these limits; 0 disables one of them. At most 1,000,000,000 messages.
messages: 1000000
seconds: 0.0
# Total publish rate in messages per second (up to 1,000,000,000); 0 for no limit.
rate: 0
# Abort the run after this time, including warm-up.
timeoutSeconds: 480.0
# Abort the run if no message is stored or delivered for this long (greater than 0).
patienceSeconds: 20.0
# Seed for the random choice of keys and producers.
seed: 1
# Number of topics (1 to 100,000).
topics: 1
# Message size (36 bytes to 4 MiB), including the key, producer, sequence numbers, send time and checksum.
payloadBytes: 128

producers:
  # Number of clients (1 to 100,000). Each publishes to one topic, or to all topics if keys.are is devices.
  count: 500
  # Maximum in-flight messages per producer (1 to 65,536).
  outstanding: 40
  # Maximum in-flight messages across all producers (at least one per thread); 0 for no limit.
  allOutstanding: 0
  # Pause publishing while a subscription has more unread entries than this; 0 for no limit.
  # A run with a limit is reported as throttled and has no keep-up verdict.
  unread: 0
  # Maximum messages per entry (1 to 65,536). All messages of an entry have the same key.
  batch: 1
  # Number of producer threads (1 to 64, and at most count).
  threads: 1

keys:
  # own: the keys are divided among the producers, which pick one at random for each entry.
  # devices: each key is a device with at most one message in flight, sent through any producer.
  are: own
  # Total number of keys (up to 16,000,000): at least one per producer, or per producer thread for devices.
  count: 100000

consumers:
  # Number of applications (1 to 1,000). Each has one subscription on every topic and receives all messages.
  applications: 1
  # Consumers per subscription (1 to 65,536). Must be 1 for an exclusive subscription.
  count: 1
  # Subscription type: exclusive, failover, shared or key-shared.
  kind: exclusive
  # Size of each consumer's receive queue, in messages (1 to 1,000,000).
  receiveQueue: 1000
  # together: acknowledge individually, with one call per received batch.
  # each: acknowledge individually, with one call per message.
  # cumulative: acknowledge up to the last message of each batch (exclusive and failover only).
  acknowledge: together
  # Whether subscriptions are durable.
  durable: true
  # Start consuming once this many messages are stored. Above 0, requires producers.unread: 0 and no warm-up.
  after: 0
  # A consumer becomes unwritable above highWatermark buffered bytes (up to 1 GiB), and writable again at
  # lowWatermark. A highWatermark of 0 disables the limit.
  highWatermark: 0
  lowWatermark: 0
  # Number of slow consumers per subscription.
  slow: 0
  # A slow consumer's processing time per message, in microseconds (up to 1,000,000).
  slowMicros: 0
  # Number of applications whose consumers are all slow.
  slowApplications: 0
  # Number of consumer threads (1 to 64). Slow consumers share one additional thread.
  threads: 1

# Periodically disconnect consumers and reconnect them under the same names. A restart that is due while an
# Exclusive or Failover subscription has no active consumer is skipped, and so is the next.
restarts:
  # Interval between restarts; 0 disables them.
  everySeconds: 0.0
  # Fraction of each subscription's consumers to restart at a time (0 to 1).
  fraction: 0.1

# Warm-up rounds are verified but not measured. Each ends when every application has received its messages.
warmUp:
  # Number of rounds (0 to 1,000).
  rounds: 0
  # Messages per round (up to 1,000,000,000).
  messages: 0
  # Duration of each round, as an alternative to messages. Requires a rate.
  seconds: 0.0
  # Idle time after each round.
  delaySeconds: 0.0

broker:
  # synced: acknowledged publishes survive a power loss.
  # written: acknowledged publishes survive a process crash.
  # memory: nothing is persisted.
  storage: synced
  # Existing directory in which to create the data directory, which is removed after the run.
  # If empty, the system's temporary directory is used.
  folder: ""
  # Maximum entries per ledger. A full ledger is trimmed once all its entries are acknowledged.
  # With files, 0 selects the default rollover policy, which keeps a ledger open for several minutes.
  # In memory, the default and maximum is 10,000, so that memory is reused.
  ledgerEntries: 0
  # entries: Pulsar's entry format, with metadata and a checksum, which topics use by default.
  # raw: payloads without metadata. Requires producers.batch: 1 and no deduplication.
  format: entries
  # Deduplicate messages by sequence ID.
  deduplication: false
  # Replicate every topic to a second broker with the same settings, from which the consumers read.
  # Requires the entries format and producers.unread: 0.
  replicate: false
  # inline: reads complete on the thread that has the result, which is the caller's on a cache hit.
  # affine: reads complete on the ledger's worker.
  completion: inline
  # batched: many appends are submitted to the ledger's worker as one job.
  # single: each append is a separate job.
  handover: batched
  # Size of the entry cache in MiB (up to 1,048,576); 0 disables it.
  cache: 256
  # Number of threads in each of the ledger and dispatcher pools (1 to 64).
  threads: 1

# Measure the disk's sync latency during the run, with a write and fdatasync loop. Requires file storage.
syncProbe: false
# Count allocations, which slows them down.
allocations: false
# Fault to inject, to test verification: none, duplicate, swap, loss, corruption or stall.
fault: none
