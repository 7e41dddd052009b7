"""Individual, cumulative and batch-index acknowledgements."""

import pulsar
import pytest

from support.messages import EXCLUSIVE, SHARED, assert_no_message, batching_producer, numbered, payloads, receive, send

both_types = pytest.mark.parametrize("consumer_type", [EXCLUSIVE, SHARED], ids=["exclusive", "shared"])


def assert_backlog(client: pulsar.Client, topic: str, consumer_type: object, expected: list[bytes]) -> None:
    """Asserts that a new consumer of the subscription `s` receives exactly the expected payloads."""
    consumer = client.subscribe(topic, "s", consumer_type, batch_index_ack_enabled=True)
    assert payloads(receive(consumer, len(expected))) == expected
    assert_no_message(consumer)


@both_types
def test_individual(client: pulsar.Client, topic: str, consumer_type: object) -> None:
    consumer = client.subscribe(topic, "s", consumer_type)
    values = numbered(8)
    send(client.create_producer(topic), values)
    messages = receive(consumer, 8)
    for index in (7, 0, 3, 4):
        consumer.acknowledge(messages[index])
    consumer.close()
    assert_backlog(client, topic, consumer_type, [values[index] for index in (1, 2, 5, 6)])


def test_cumulative(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    send(client.create_producer(topic), numbered(8))
    consumer.acknowledge_cumulative(receive(consumer, 8)[4])
    consumer.close()
    assert_backlog(client, topic, EXCLUSIVE, numbered(8)[5:])


def test_subscriptions_are_independent(client: pulsar.Client, topic: str) -> None:
    client.subscribe(topic, "s").close()
    other = client.subscribe(topic, "other")
    send(client.create_producer(topic), numbered(3))
    other.acknowledge_cumulative(receive(other, 3)[-1])
    other.close()
    assert_backlog(client, topic, EXCLUSIVE, numbered(3))


@both_types
def test_batch_index(client: pulsar.Client, topic: str, consumer_type: object) -> None:
    consumer = client.subscribe(topic, "s", consumer_type, batch_index_ack_enabled=True)
    # A batch of 70 needs two words in its ack set.
    values, left = numbered(140), (1, 63, 64, 69)
    send(batching_producer(client, topic, 70), values)
    for index, message in enumerate(receive(consumer, 140)):
        if index not in left:
            consumer.acknowledge(message)
    consumer.close()
    assert_backlog(client, topic, consumer_type, [values[index] for index in left])


def test_cumulative_batch_index(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s", batch_index_ack_enabled=True)
    send(batching_producer(client, topic, 5), numbered(15))
    consumer.acknowledge_cumulative(receive(consumer, 15)[7])
    consumer.close()
    assert_backlog(client, topic, EXCLUSIVE, numbered(15)[8:])


def test_partly_acknowledged_batch_is_redelivered_without_batch_index_acks(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    send(batching_producer(client, topic, 5), numbered(10))
    for message in receive(consumer, 10)[:7]:
        consumer.acknowledge(message)
    consumer.close()
    assert_backlog(client, topic, EXCLUSIVE, numbered(10)[5:])
