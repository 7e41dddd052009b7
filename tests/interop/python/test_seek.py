"""Seeking by message id and by publish time."""

import time

import pulsar
import pytest

from support.admin import Admin
from support.messages import (
    EXCLUSIVE,
    SHARED,
    batching_producer,
    numbered,
    payloads,
    read,
    read_available,
    receive,
    send,
)

VALUES = numbered(10)


def send_around_a_time(producer: pulsar.Producer) -> int:
    """Sends `VALUES` and returns a time in milliseconds between the publish times of its two halves."""
    send(producer, VALUES[:5])
    time.sleep(0.005)
    middle = int(time.time() * 1000)
    time.sleep(0.005)
    send(producer, VALUES[5:])
    return middle


@pytest.mark.parametrize("inclusive", [False, True], ids=["after", "inclusive"])
@pytest.mark.parametrize("batched", [False, True], ids=["single", "batched"])
def test_consumer_seeks_to_an_id(client: pulsar.Client, topic: str, batched: bool, inclusive: bool) -> None:
    consumer = client.subscribe(topic, "s", start_message_id_inclusive=inclusive)
    send(batching_producer(client, topic, 4) if batched else client.create_producer(topic), VALUES)
    messages = receive(consumer, 10)
    consumer.seek(messages[6].message_id())
    expected = VALUES[6 if inclusive else 7 :]
    assert payloads(receive(consumer, len(expected))) == expected


@pytest.mark.parametrize("consumer_type", [EXCLUSIVE, SHARED], ids=["exclusive", "shared"])
def test_seek_to_earliest_redelivers_acknowledged_messages(
    client: pulsar.Client, topic: str, consumer_type: object
) -> None:
    # This subscription retains the messages.
    client.subscribe(topic, "retain").close()
    consumer = client.subscribe(topic, "s", consumer_type)
    send(client.create_producer(topic), VALUES)
    for message in receive(consumer, 10):
        consumer.acknowledge(message)
    consumer.close()
    consumer = client.subscribe(topic, "s", consumer_type)
    consumer.seek(pulsar.MessageId.earliest)
    assert payloads(receive(consumer, 10)) == VALUES


def test_seek_to_latest_skips_the_backlog(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    producer = client.create_producer(topic)
    send(producer, VALUES)
    consumer.seek(pulsar.MessageId.latest)
    consumer.close()
    producer.send(b"new")
    assert payloads(receive(client.subscribe(topic, "s"), 1)) == [b"new"]


def test_consumer_seeks_to_a_time(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    middle = send_around_a_time(client.create_producer(topic))
    consumer.seek(middle)
    assert payloads(receive(consumer, 5)) == VALUES[5:]
    consumer.seek(1)
    assert payloads(receive(consumer, 10)) == VALUES


def test_seek_to_a_future_time_skips_the_backlog(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    producer = client.create_producer(topic)
    send(producer, VALUES)
    consumer.seek(int(time.time() * 1000) + 3_600_000)
    producer.send(b"new")
    assert payloads(receive(consumer, 1)) == [b"new"]


def test_seek_to_a_time_on_a_partitioned_topic(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 2)
    consumer = client.subscribe(topic, "s")
    middle = send_around_a_time(client.create_producer(topic))
    receive(consumer, 10)
    consumer.seek(middle)
    assert sorted(payloads(receive(consumer, 5))) == VALUES[5:]


@pytest.mark.parametrize("inclusive", [False, True], ids=["after", "inclusive"])
@pytest.mark.parametrize("batched", [False, True], ids=["single", "batched"])
def test_reader_seeks_to_an_id(client: pulsar.Client, topic: str, batched: bool, inclusive: bool) -> None:
    reader = client.create_reader(topic, pulsar.MessageId.earliest, start_message_id_inclusive=inclusive)
    send(batching_producer(client, topic, 4) if batched else client.create_producer(topic), VALUES)
    reader.seek(read(reader, 10)[6].message_id())
    assert read_available(reader) == VALUES[6 if inclusive else 7 :]


@pytest.mark.parametrize("start", ["earliest", "latest"])
def test_reader_seeks_to_a_time(client: pulsar.Client, topic: str, start: str) -> None:
    middle = send_around_a_time(client.create_producer(topic))
    reader = client.create_reader(topic, getattr(pulsar.MessageId, start))
    reader.seek(middle)
    assert read_available(reader) == VALUES[5:]


def test_seek_to_now_after_a_slowly_filled_batch(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    slow, other = batching_producer(client, topic, 100), client.create_producer(topic)
    slow.send_async(b"batched", lambda *_: None)
    time.sleep(1.5)
    other.send(b"single")
    slow.flush()
    receive(consumer, 2)

    time.sleep(0.005)
    consumer.seek(int(time.time() * 1000))
    other.send(b"new")
    assert payloads(receive(consumer, 1)) == [b"new"]


def test_seek_to_the_publish_time_of_a_message(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    send(client.create_producer(topic), numbered(900))
    messages = receive(consumer, 900)

    time_ms = messages[-1].publish_timestamp()
    consumer.seek(time_ms)
    first = next(message for message in messages if message.publish_timestamp() >= time_ms)
    assert payloads(receive(consumer, 1)) == [first.data()]
