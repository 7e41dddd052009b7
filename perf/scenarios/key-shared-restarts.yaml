extends: key-shared-500x20
description: key-shared-500x20 with 10% of the consumers reconnecting every second
restarts:
  everySeconds: 1.0
  fraction: 0.1
small:
  # Limit the rate so that the run lasts long enough for a restart.
  rate: 40000
  restarts:
    everySeconds: 0.1
