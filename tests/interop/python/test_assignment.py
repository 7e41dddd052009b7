"""Which consumer receives which key, partition or topic.

The expected values were observed on Apache Pulsar 5.0.1. Each letter is the initial of a consumer's name.
"""

from collections.abc import Sequence

import pulsar
import pytest

from support.admin import Admin
from support.messages import FAILOVER, KEY_SHARED, numbered, receive_from_all, send

KEYS = [f"key-{index}" for index in range(64)]


def owners(consumers: Sequence[pulsar.Consumer], labels: Sequence[str], count: int) -> str:
    """Receives `numbered(count)` and returns the label of the consumer of each message, in that order."""
    received = receive_from_all(consumers, count)
    pairs = sorted((message.data(), label[0]) for label, messages in zip(labels, received) for message in messages)
    assert [value for value, _ in pairs] == numbered(count)
    return "".join(label for _, label in pairs)


@pytest.mark.parametrize("names", [("alpha", "beta", "gamma"), ("gamma", "alpha", "beta")], ids="-".join)
def test_key_shared_hash_ring(client: pulsar.Client, topic: str, names: Sequence[str]) -> None:
    consumers = [client.subscribe(topic, "s", KEY_SHARED, consumer_name=name) for name in names]
    send(client.create_producer(topic), numbered(64), KEYS)
    assert owners(consumers, names, 64) == "aaaagbbgbabgaggbaaagaabbgbaaaaaagaggagggbabbggbgbbgabagbggbbbgga"


def test_key_shared_hash_ring_after_a_consumer_leaves(client: pulsar.Client, topic: str) -> None:
    alpha, beta, gamma = (client.subscribe(topic, "s", KEY_SHARED, consumer_name=n) for n in ("alpha", "beta", "gamma"))
    beta.close()
    send(client.create_producer(topic), numbered(64), KEYS)
    assert owners([alpha, gamma], "ag", 64) == "aaaaggggaaggagggaaagaaagggaaaaaagaggaggggaagggaggagagagagggaagga"


def test_key_shared_hash_ring_with_equal_names(client: pulsar.Client, topic: str) -> None:
    """The digits are the order in which the consumers subscribed."""
    consumers = [client.subscribe(topic, "s", KEY_SHARED, consumer_name="same") for _ in range(3)]
    send(client.create_producer(topic), numbered(64), KEYS)
    assert owners(consumers, "012", 64) == "1221101010001002021211002111110111122212200110101022220001212021"


def test_key_shared_sticky_ranges(client: pulsar.Client, topic: str) -> None:
    ranges = {"alpha": [(0, 9999), (50000, 65535)], "beta": [(10000, 29999)], "gamma": [(30000, 49999)]}
    policies = [pulsar.ConsumerKeySharedPolicy(pulsar.KeySharedMode.Sticky, sticky_ranges=r) for r in ranges.values()]
    consumers = [client.subscribe(topic, "s", KEY_SHARED, key_shared_policy=policy) for policy in policies]
    send(client.create_producer(topic), numbered(64), KEYS)
    assert owners(consumers, list(ranges), 64) == "aabbaabgbbbaaagbgbaabagabgababbgabgabbabbbbagabggbbaaaabaagbgabb"


def test_failover_partitions(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 7)
    names = ("gamma", "alpha", "beta")
    consumers = [client.subscribe(topic, "s", FAILOVER, consumer_name=name) for name in names]
    for index, value in enumerate(numbered(7)):
        client.create_producer(f"{topic}-partition-{index}").send(value)
    assert owners(consumers, names, 7) == "abgabga"


def test_failover_non_partitioned_topics(client: pulsar.Client, name: str) -> None:
    # The choice depends on the topic's name, so the names are fixed and the subscription is unique instead.
    topics = [f"persistent://public/default/py-failover-ring-{index}" for index in range(16)]
    names = ("gamma", "alpha", "beta")
    consumers = [client.subscribe(topics, name, FAILOVER, consumer_name=consumer) for consumer in names]
    for topic, value in zip(topics, numbered(16)):
        client.create_producer(topic).send(value)
    assert owners(consumers, names, 16) == "aabgabbgbgbgbaba"
