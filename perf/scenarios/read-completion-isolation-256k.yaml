extends: read-completion-isolation-64k
description: read-completion-isolation with consumer watermarks of 256 KiB (high) and 128 KiB (low)
consumers:
  highWatermark: 262144
  lowWatermark: 131072
