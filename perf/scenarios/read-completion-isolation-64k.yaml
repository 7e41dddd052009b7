extends: read-completion-isolation
description: read-completion-isolation with consumer watermarks of 64 KiB (high) and 32 KiB (low)
consumers:
  highWatermark: 65536
  lowWatermark: 32768
