extends: key-shared-500x20
description: 20 Key_Shared consumers, one of which takes 50 microseconds per message
messages: 4000000
consumers:
  slow: 1
  slowMicros: 50
