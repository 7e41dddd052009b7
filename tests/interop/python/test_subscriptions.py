"""Initial positions, unsubscribing, and the Exclusive, Failover and Shared subscription types."""

import pulsar
import pytest

from support.admin import Admin
from support.messages import (
    EARLIEST,
    FAILOVER,
    KEY_SHARED,
    SHARED,
    assert_no_message,
    numbered,
    payloads,
    receive,
    receive_from_all,
    send,
)


def test_initial_position(client: pulsar.Client, topic: str) -> None:
    producer = client.create_producer(topic)
    producer.send(b"before")
    earliest = client.subscribe(topic, "earliest", initial_position=EARLIEST)
    latest = client.subscribe(topic, "latest")
    producer.send(b"after")
    assert payloads(receive(earliest, 2)) == [b"before", b"after"]
    assert payloads(receive(latest, 1)) == [b"after"]


def test_existing_subscription_ignores_the_initial_position(client: pulsar.Client, topic: str) -> None:
    producer = client.create_producer(topic)
    producer.send(b"before")
    client.subscribe(topic, "s").close()
    producer.send(b"after")
    assert payloads(receive(client.subscribe(topic, "s", initial_position=EARLIEST), 1)) == [b"after"]


@pytest.mark.parametrize("queue_size", [1, 7, 1000])
def test_exclusive_delivers_in_order(client: pulsar.Client, topic: str, queue_size: int) -> None:
    consumer = client.subscribe(topic, "s", receiver_queue_size=queue_size)
    send(client.create_producer(topic), numbered(200))
    assert payloads(receive(consumer, 200)) == numbered(200)


def test_exclusive_rejects_a_second_consumer(client: pulsar.Client, topic: str) -> None:
    first = client.subscribe(topic, "s")
    with pytest.raises(pulsar.ConsumerBusy):
        client.subscribe(topic, "s")
    client.create_producer(topic).send(b"x")
    assert payloads(receive(first, 1)) == [b"x"]
    first.close()
    assert payloads(receive(client.subscribe(topic, "s"), 1)) == [b"x"]


def test_type_changes_only_without_consumers(client: pulsar.Client, topic: str) -> None:
    shared = client.subscribe(topic, "s", SHARED)
    with pytest.raises(pulsar.ConsumerBusy):
        client.subscribe(topic, "s", KEY_SHARED)
    shared.close()
    client.create_producer(topic).send(b"x", partition_key="k")
    assert payloads(receive(client.subscribe(topic, "s", KEY_SHARED), 1)) == [b"x"]


def test_failover_standby_takes_over(client: pulsar.Client, topic: str) -> None:
    consumers = [client.subscribe(topic, "s", FAILOVER, consumer_name=name) for name in ("a", "b")]
    producer = client.create_producer(topic)
    producer.send(b"acknowledged")
    first, _ = receive_from_all(consumers, 1)
    active, standby = consumers if first else reversed(consumers)
    send(producer, numbered(5))
    assert payloads(receive(active, 5)) == numbered(5)
    assert_no_message(standby)
    active.close()
    assert payloads(receive(standby, 5)) == numbered(5)


def test_failover_takes_over_partitions(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 2)
    first, second = (client.subscribe(topic, "s", FAILOVER, consumer_name=name) for name in ("a", "b"))
    values = numbered(6)
    send(client.create_producer(f"{topic}-partition-0"), values[:3])
    send(client.create_producer(f"{topic}-partition-1"), values[3:])
    messages = receive(first, 3)
    assert payloads(messages) == values[:3]
    assert payloads(receive(second, 3)) == values[3:]
    first.acknowledge(messages[0])
    first.close()
    assert payloads(receive(second, 2)) == values[1:3]


def test_shared_delivers_each_message_once(client: pulsar.Client, topic: str) -> None:
    consumers = [client.subscribe(topic, "s", SHARED, receiver_queue_size=5) for _ in range(3)]
    send(client.create_producer(topic), numbered(90))
    received = receive_from_all(consumers, 90)
    assert sorted(value for messages in received for value in payloads(messages)) == numbered(90)
    assert all(received), "every consumer receives messages"


def test_shared_redelivers_the_messages_of_a_closed_consumer(client: pulsar.Client, topic: str) -> None:
    first = client.subscribe(topic, "s", SHARED)
    send(client.create_producer(topic), numbered(6))
    for message in receive(first, 6)[::2]:
        first.acknowledge(message)
    second = client.subscribe(topic, "s", SHARED)
    first.close()
    assert sorted(payloads(receive(second, 3))) == numbered(6)[1::2]
    assert_no_message(second)


def test_unsubscribe_drops_the_backlog(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    producer = client.create_producer(topic)
    producer.send(b"before")
    consumer.unsubscribe()
    consumer = client.subscribe(topic, "s")
    producer.send(b"after")
    assert payloads(receive(consumer, 1)) == [b"after"]


def test_unsubscribe_fails_while_another_consumer_is_connected(client: pulsar.Client, topic: str) -> None:
    first, second = (client.subscribe(topic, "s", SHARED) for _ in range(2))
    with pytest.raises(pulsar.BrokerMetadataError):
        first.unsubscribe()
    first.close()
    client.create_producer(topic).send(b"x")
    assert payloads(receive(second, 1)) == [b"x"]
