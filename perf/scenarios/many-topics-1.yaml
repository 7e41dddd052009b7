extends: read-completion-isolation
description: 500 producers on 1 topic with an Exclusive consumer, the many-topics baseline
