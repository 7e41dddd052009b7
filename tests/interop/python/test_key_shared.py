"""The Key_Shared subscription type."""

import pulsar
import pytest

from support.messages import (
    KEY_SHARED,
    assert_no_message,
    batching_producer,
    numbered,
    payloads,
    receive,
    receive_from_all,
    send,
)

KEYS = [f"key-{index}" for index in range(30)]


def sticky(client: pulsar.Client, topic: str, *ranges: tuple[int, int]) -> pulsar.Consumer:
    policy = pulsar.ConsumerKeySharedPolicy(pulsar.KeySharedMode.Sticky, sticky_ranges=list(ranges))
    consumer: pulsar.Consumer = client.subscribe(topic, "s", KEY_SHARED, key_shared_policy=policy)
    return consumer


@pytest.mark.parametrize("batched", [False, True])
def test_each_key_goes_to_one_consumer_in_order(client: pulsar.Client, topic: str, batched: bool) -> None:
    consumers = [client.subscribe(topic, "s", KEY_SHARED, consumer_name=name, receiver_queue_size=20) for name in "abc"]
    if batched:
        producer = batching_producer(client, topic, 100, batching_type=pulsar.BatchingType.KeyBased)
    else:
        producer = client.create_producer(topic)
    values = numbered(300)
    send(producer, values, KEYS * 10)
    received = receive_from_all(consumers, 300)
    assert all(received), "every consumer receives messages"
    for index, key in enumerate(KEYS):
        by_consumer = [payloads(m for m in messages if m.partition_key() == key) for messages in received]
        assert sorted(by_consumer) == [[], [], values[index::30]]


def test_ordering_key_overrides_the_partition_key(client: pulsar.Client, topic: str) -> None:
    consumers = [client.subscribe(topic, "s", KEY_SHARED, consumer_name=name) for name in "abc"]
    producer = client.create_producer(topic)
    for value, key in zip(numbered(30), KEYS):
        producer.send(value, partition_key=key, ordering_key="same")
    assert sorted(map(payloads, receive_from_all(consumers, 30))) == [[], [], numbered(30)]


def test_moved_key_waits_for_its_unacknowledged_messages(client: pulsar.Client, topic: str) -> None:
    first = client.subscribe(topic, "s", KEY_SHARED, consumer_name="a")
    producer = client.create_producer(topic)
    values = numbered(60)
    send(producer, values[:30], KEYS)
    unacknowledged = receive(first, 30)
    second = client.subscribe(topic, "s", KEY_SHARED, consumer_name="b")
    send(producer, values[30:], KEYS)
    assert_no_message(second)
    for message in unacknowledged:
        first.acknowledge(message)
    stayed, moved = receive_from_all([first, second], 30)
    assert stayed and moved
    assert sorted(payloads(stayed + moved)) == values[30:]


def test_keys_of_a_closed_consumer_move_in_order(client: pulsar.Client, topic: str) -> None:
    first, second = (client.subscribe(topic, "s", KEY_SHARED, consumer_name=name) for name in "ab")
    values = numbered(90)
    send(client.create_producer(topic), values, KEYS * 3)
    receive(first, 1)
    first.close()
    messages = receive(second, 90)
    for index, key in enumerate(KEYS):
        assert payloads(m for m in messages if m.partition_key() == key) == values[index::30]


def test_overlapping_sticky_ranges_are_rejected(client: pulsar.Client, topic: str) -> None:
    sticky(client, topic, (0, 1000))
    with pytest.raises(pulsar.ConsumerAssignError):
        sticky(client, topic, (1000, 2000))


def test_keys_outside_the_sticky_ranges_wait_for_a_consumer(client: pulsar.Client, topic: str) -> None:
    low = sticky(client, topic, (0, 32767))
    send(client.create_producer(topic), numbered(30), KEYS)
    [early] = receive_from_all([low], 1)
    late, high = receive_from_all([low, sticky(client, topic, (32768, 65535))], 30 - len(early))
    assert high
    assert sorted(payloads(early + late + high)) == numbered(30)
