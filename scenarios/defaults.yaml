# All settings, and what they are if a scenario says nothing else.
description: Every setting as it is by default

# How much is sent. A run ends with the messages or the seconds, whichever comes first; 0 is no end, but one of them is.
messages: 1000000
seconds: 0.0
# Messages a second of all producers together; 0 for as many as they can.
rate: 0
# A run that takes longer in all is given up, and so is one in which nothing arrives for the time of patienceSeconds.
timeoutSeconds: 480.0
patienceSeconds: 20.0
# Seeds what is random.
seed: 1
topics: 1
# At least 36; each message carries who sent it, when, in which place of which order, and a checksum.
payloadBytes: 128

producers:
  # Clients. Each sends to one topic, or to all where keys are devices.
  count: 500
  # Messages that a producer may have on their way, and all of them together; 0 for as many as each may.
  outstanding: 40
  allOutstanding: 0
  # They hold back while a subscription has more messages unread; 0 for never.
  unread: 50000
  # So many messages of one key are stored as one entry.
  batch: 1
  threads: 1

keys:
  # own: each producer has its share of the keys, and takes one at random.
  # devices: a device has one message on its way, through any producer, and sends the next when that is stored.
  are: own
  count: 100000

consumers:
  # Each application has a subscription of its own in each topic, and gets all messages.
  applications: 1
  # Of each application.
  count: 1
  # exclusive, failover, shared or key-shared
  kind: exclusive
  receiveQueue: 1000
  # together: what was received at a time with one call; each: message by message; cumulative: up to the last one.
  acknowledge: together
  # Whether subscriptions are kept beyond the process.
  durable: true
  # They begin when so many messages are stored.
  after: 0
  # One with more bytes in its buffer is not writable, until it has as few as the second; 0 for always.
  highWatermark: 0
  lowWatermark: 0
  # So many of each application need so long for each message.
  slow: 0
  slowMicros: 0
  # So many applications are slow as a whole.
  slowApplications: 0
  threads: 1

# Some consumers leave and come back under the same names, so often; 0 for never.
# A restart that is due while an Exclusive or Failover subscription has no active consumer is skipped, and so is the next.
restarts:
  everySeconds: 0.0
  fraction: 0.1

# Rounds before the measurement. They are verified, not measured; each ends when every application has all of it, and is followed by the delay.
warmUp:
  rounds: 0
  messages: 0
  # Instead of messages, where there is a rate.
  seconds: 0.0
  delaySeconds: 0.0

broker:
  # synced: a message has survived the loss of power when it is acknowledged; written: the end of the process; memory: neither.
  storage: synced
  # A folder that is there: one for the files is made in it, and removed afterwards. The system's place for such things if this is empty.
  folder: ""
  # Messages of a ledger, after which the next begins; a full one goes when all are acknowledged. In memory at most 10,000, so that it is used again; 0 for as many as there may be: in files ledgers last some minutes.
  ledgerEntries: 0
  # Messages are stored as clients of Pulsar write them, and known again by their numbers.
  deduplication: false
  # inline: reads complete on the thread that asks; affine: on the ledger's worker.
  completion: inline
  # batched: many appends go to the ledger's worker with one submission; single: each by itself.
  handover: batched
  # MiB of recent messages that are kept for readers; 0 for none.
  cache: 256
  # Threads for the ledgers of all topics, and as many for their dispatchers.
  threads: 1

# Counts allocations, which makes each of them slower.
allocations: false
# A fault to see reported: duplicate, swap, loss, corruption or stall.
fault: none
