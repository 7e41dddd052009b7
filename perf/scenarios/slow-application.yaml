extends: key-shared-500x20
description: 2 applications, one of which takes 10 microseconds per message
messages: 4000000
consumers:
  applications: 2
  slowApplications: 1
  slowMicros: 10
