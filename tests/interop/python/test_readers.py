"""Readers, table views and the last message id."""

import pulsar
import pytest

from support.admin import Admin, topic_path
from support.messages import batching_producer, numbered, payloads, position, read, read_available, send, wait_until

VALUES = numbered(10)


@pytest.mark.parametrize("start", ["earliest", "latest"])
def test_reader_on_an_empty_topic(client: pulsar.Client, topic: str, start: str) -> None:
    reader = client.create_reader(topic, getattr(pulsar.MessageId, start))
    assert not reader.has_message_available()
    client.create_producer(topic).send(b"x")
    assert payloads(read(reader, 1)) == [b"x"]
    assert not reader.has_message_available()


def test_each_reader_starts_at_earliest(client: pulsar.Client, topic: str) -> None:
    send(client.create_producer(topic), VALUES)
    readers = [client.create_reader(topic, pulsar.MessageId.earliest) for _ in range(2)]
    assert [read_available(reader) for reader in readers] == [VALUES, VALUES]


def test_reader_from_latest(client: pulsar.Client, topic: str) -> None:
    producer = client.create_producer(topic)
    send(producer, VALUES)
    reader = client.create_reader(topic, pulsar.MessageId.latest)
    assert not reader.has_message_available()
    producer.send(b"new")
    assert payloads(read(reader, 1)) == [b"new"]


def test_inclusive_reader_from_latest_returns_the_last_message(client: pulsar.Client, topic: str) -> None:
    send(client.create_producer(topic), VALUES)
    reader = client.create_reader(topic, pulsar.MessageId.latest, start_message_id_inclusive=True)
    assert read_available(reader) == VALUES[-1:]


@pytest.mark.parametrize("inclusive", [False, True], ids=["after", "inclusive"])
@pytest.mark.parametrize("batched", [False, True], ids=["single", "batched"])
def test_reader_from_an_id(client: pulsar.Client, topic: str, batched: bool, inclusive: bool) -> None:
    ids = send(batching_producer(client, topic, 4) if batched else client.create_producer(topic), VALUES)
    reader = client.create_reader(topic, ids[5], start_message_id_inclusive=inclusive)
    assert read_available(reader) == VALUES[5 if inclusive else 6 :]


def test_reader_after_the_last_id(client: pulsar.Client, topic: str) -> None:
    producer = client.create_producer(topic)
    reader = client.create_reader(topic, send(producer, VALUES)[-1])
    assert not reader.has_message_available()
    producer.send(b"new")
    assert read_available(reader) == [b"new"]


@pytest.mark.parametrize("batched", [False, True], ids=["single", "batched"])
def test_reader_reads_all_of_a_terminated_topic(client: pulsar.Client, admin: Admin, topic: str, batched: bool) -> None:
    producer = batching_producer(client, topic, 4) if batched else client.create_producer(topic)
    send(producer, VALUES)
    producer.close()
    assert admin.request("POST", topic_path(topic, "terminate")).status == 200
    assert read_available(client.create_reader(topic, pulsar.MessageId.earliest)) == VALUES


def test_reader_on_a_partitioned_topic(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 3)
    send(client.create_producer(topic), VALUES)
    assert sorted(payloads(read(client.create_reader(topic, pulsar.MessageId.earliest), 10))) == VALUES


def test_table_view(client: pulsar.Client, topic: str) -> None:
    producer = client.create_producer(topic)
    send(producer, [b"old", b"kept", b"new", b"deleted", b""], ["a", "b", "a", "c", "c"])
    view = client.create_table_view(topic)
    assert (len(view), view.get("a"), view.get("b"), view.get("c")) == (2, b"new", b"kept", None)
    send(producer, [b"", b"added"], ["a", "d"])
    wait_until(lambda: view.get("d") == b"added", "the view has the new key")
    assert (len(view), view.get("a")) == (2, None)
    view.close()


def test_last_message_id_of_an_empty_topic(client: pulsar.Client, topic: str) -> None:
    assert position(client.subscribe(topic, "s").get_last_message_id()) == (-1, -1, -1)


def test_last_message_id(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    last = send(client.create_producer(topic), VALUES)[-1]
    assert position(consumer.get_last_message_id()) == (last.ledger_id(), last.entry_id(), -1)


@pytest.mark.parametrize("size", [1, 4])
def test_last_message_id_in_a_batch(client: pulsar.Client, topic: str, size: int) -> None:
    consumer = client.subscribe(topic, "s")
    last = send(batching_producer(client, topic, 5), numbered(5 + size))[-1]
    assert position(consumer.get_last_message_id()) == (last.ledger_id(), last.entry_id(), size - 1)
