"""Negative acknowledgements, timeouts, dead letters and delayed delivery."""

import time
from datetime import timedelta

import pulsar
import pytest

from support.messages import (
    EXCLUSIVE,
    KEY_SHARED,
    SHARED,
    assert_no_message,
    numbered,
    payloads,
    read,
    receive,
    send,
)

shared_types = pytest.mark.parametrize("consumer_type", [SHARED, KEY_SHARED], ids=["shared", "key_shared"])


def counted(messages: list[pulsar.Message]) -> list[tuple[bytes, int]]:
    return [(message.data(), message.redelivery_count()) for message in messages]


@shared_types
def test_negative_ack_increments_the_redelivery_count(client: pulsar.Client, topic: str, consumer_type: object) -> None:
    consumer = client.subscribe(topic, "s", consumer_type, negative_ack_redelivery_delay_ms=100)
    send(client.create_producer(topic), [b"good", b"bad", b"pending"], ["a", "b", "c"])
    good, bad, _ = receive(consumer, 3)
    consumer.acknowledge(good)
    for count in (1, 2):
        consumer.negative_acknowledge(bad)
        [bad] = receive(consumer, 1)
        assert counted([bad]) == [(b"bad", count)]
    consumer.acknowledge(bad)
    assert_no_message(consumer)


def test_negative_ack_on_an_exclusive_subscription(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s", negative_ack_redelivery_delay_ms=100)
    client.create_producer(topic).send(b"x")
    consumer.negative_acknowledge(receive(consumer, 1)[0])
    assert counted(receive(consumer, 1)) == [(b"x", 0)]


def test_ack_timeout(client: pulsar.Client, topic: str) -> None:
    # The client does not accept a shorter timeout.
    consumer = client.subscribe(topic, "s", SHARED, unacked_messages_timeout_ms=10_000)
    send(client.create_producer(topic), [b"acknowledged", b"forgotten"])
    consumer.acknowledge(receive(consumer, 2)[0])
    assert counted(receive(consumer, 1)) == [(b"forgotten", 1)]
    assert_no_message(consumer)


@pytest.mark.parametrize(
    ("consumer_type", "count"),
    [(EXCLUSIVE, 0), (SHARED, 1), (KEY_SHARED, 1)],
    ids=["exclusive", "shared", "key_shared"],
)
def test_redeliver_unacknowledged(client: pulsar.Client, topic: str, consumer_type: object, count: int) -> None:
    consumer = client.subscribe(topic, "s", consumer_type)
    send(client.create_producer(topic), numbered(4), ["key"] * 4)
    assert payloads(receive(consumer, 4)) == numbered(4)
    consumer.redeliver_unacknowledged_messages()
    assert counted(receive(consumer, 4)) == [(value, count) for value in numbered(4)]


def test_redelivery_count_after_a_consumer_closes(client: pulsar.Client, topic: str) -> None:
    first = client.subscribe(topic, "s", SHARED)
    client.create_producer(topic).send(b"x")
    receive(first, 1)
    second = client.subscribe(topic, "s", SHARED)
    first.close()
    assert counted(receive(second, 1)) == [(b"x", 0)]


def test_workers_that_return_everything_and_leave_make_no_dead_letters(client: pulsar.Client, topic: str) -> None:
    def worker() -> pulsar.Consumer:
        policy = pulsar.ConsumerDeadLetterPolicy(2, f"{topic}-dead")
        consumer: pulsar.Consumer = client.subscribe(topic, "s", SHARED, dead_letter_policy=policy)
        return consumer

    worker().close()
    send(client.create_producer(topic), numbered(50))
    for _ in range(4):
        consumer = worker()
        receive(consumer, 1)
        consumer.redeliver_unacknowledged_messages()
        consumer.close()
    assert sorted(payloads(receive(worker(), 50))) == numbered(50)


def test_a_worker_that_keeps_returning_everything_makes_a_dead_letter(client: pulsar.Client, topic: str) -> None:
    audit = client.subscribe(f"{topic}-dead", "audit")
    policy = pulsar.ConsumerDeadLetterPolicy(2, f"{topic}-dead")
    consumer = client.subscribe(topic, "s", SHARED, dead_letter_policy=policy)
    client.create_producer(topic).send(b"poison")
    for count in range(3):
        assert counted(receive(consumer, 1)) == [(b"poison", count)]
        consumer.redeliver_unacknowledged_messages()
    assert payloads(receive(audit, 1)) == [b"poison"]


def test_dead_letter(client: pulsar.Client, topic: str) -> None:
    policy = pulsar.ConsumerDeadLetterPolicy(2, f"{topic}-dead", initial_subscription_name="audit")
    consumer = client.subscribe(topic, "s", SHARED, negative_ack_redelivery_delay_ms=100, dead_letter_policy=policy)
    client.create_producer(topic).send(b"poison", {"origin": "test"}, partition_key="key")
    for count in range(3):
        [message] = receive(consumer, 1)
        assert counted([message]) == [(b"poison", count)]
        consumer.negative_acknowledge(message)
    assert payloads(read(client.create_reader(f"{topic}-dead", pulsar.MessageId.earliest), 1)) == [b"poison"]
    # A subscription created only now would start after the dead letter.
    [dead] = receive(client.subscribe(f"{topic}-dead", "audit"), 1)
    assert (dead.data(), dead.partition_key()) == (b"poison", "key")
    assert (dead.properties()["origin"], dead.properties()["REAL_TOPIC"]) == ("test", topic)
    assert_no_message(consumer)


@shared_types
def test_delayed_delivery(client: pulsar.Client, topic: str, consumer_type: object) -> None:
    consumer = client.subscribe(topic, "s", consumer_type)
    producer = client.create_producer(topic)
    due = time.time() + 2.5
    producer.send(b"delayed", partition_key="a", deliver_at=int(due * 1000))
    producer.send(b"immediate", partition_key="b")
    assert payloads(receive(consumer, 2)) == [b"immediate", b"delayed"]
    # Pulsar may deliver a message up to one tick of its timer, 1 s, early.
    assert time.time() >= due - 1.1


def test_exclusive_subscription_ignores_the_delay(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    client.create_producer(topic).send(b"x", deliver_after=timedelta(hours=1))
    assert payloads(receive(consumer, 1)) == [b"x"]
