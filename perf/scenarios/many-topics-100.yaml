extends: many-topics-1
description: 500 producers across 100 topics, each with an Exclusive consumer
topics: 100
