"""Compacted readers, consumers and table views."""

import os
import random
import shlex
import signal
import time
from pathlib import Path

import pulsar
import pytest

from support.admin import Admin, topic_path
from support.messages import (
    EARLIEST,
    SHARED,
    assert_no_message,
    batching_producer,
    connect,
    numbered,
    payloads,
    position,
    read,
    read_available,
    receive,
    send,
)
from support.server import Server

only_folio = pytest.mark.skipif("ci/pulsar" in os.environ.get("SERVER_COMMAND", ""), reason="Pulsar gets this wrong")


def compacted_reader(client: pulsar.Client, topic: str) -> pulsar.Reader:
    reader: pulsar.Reader = client.create_reader(topic, pulsar.MessageId.earliest, is_read_compacted=True)
    return reader


def test_reader_gets_the_last_values_and_then_the_log(client: pulsar.Client, admin: Admin, topic: str) -> None:
    producer = client.create_producer(topic)
    ids = send(producer, [b"a1", b"b1", b"a2", b"c1", b""], ["a", "b", "a", "c", "c"])
    producer.send(b"no key")
    admin.compact(topic)
    reader = compacted_reader(client, topic)
    messages = read(reader, 2)
    assert [(each.data(), position(each.message_id())) for each in messages] == [
        (b"b1", position(ids[1])),
        (b"a2", position(ids[2])),
    ]
    assert not reader.has_message_available()
    send(producer, [b"a3", b"a4"], ["a", "a"])
    assert read_available(reader) == [b"a3", b"a4"]


def test_inclusive_reader_from_latest_after_truncation(client: pulsar.Client, admin: Admin, topic: str) -> None:
    producer = client.create_producer(topic)
    send(producer, [b"a1", b"b1"], ["a", "b"])
    producer.close()
    admin.compact(topic)
    admin.change("PUT", topic_path(topic, "unload"))
    admin.change("DELETE", topic_path(topic, "truncate"))
    reader = client.create_reader(
        topic, pulsar.MessageId.latest, start_message_id_inclusive=True, is_read_compacted=True
    )
    assert read_available(reader) == [b"b1"]


def test_shared_subscription_is_refused(client: pulsar.Client, topic: str) -> None:
    with pytest.raises(pulsar.PulsarException):
        client.subscribe(topic, "s", SHARED, is_read_compacted=True)


@only_folio
@pytest.mark.parametrize("compression", ["NONE", "LZ4", "ZLib", "ZSTD", "SNAPPY"])
def test_removed_batch_indexes_are_skipped(client: pulsar.Client, admin: Admin, topic: str, compression: str) -> None:
    codec = getattr(pulsar.CompressionType, compression)
    producer = batching_producer(client, topic, 100, compression_type=codec, block_if_queue_full=True)
    keys = [f"key-{key}" for key in random.Random(1).choices(range(300), k=3_000)]
    values = numbered(len(keys))
    send(producer, values, keys)
    admin.compact(topic)
    table = dict(zip(keys, values))
    assert read_available(compacted_reader(client, topic)) == sorted(table.values())
    view = client.create_table_view(topic)
    assert {key: view.get(key) for key in table} == table
    view.close()


@only_folio
def test_removed_batch_indexes_do_not_flood_a_consumer(client: pulsar.Client, admin: Admin, topic: str) -> None:
    values = numbered(5_000)
    keys = [f"key-{index}" if index % 10 == 0 else "other" for index in range(len(values))]
    send(batching_producer(client, topic, 10, block_if_queue_full=True), values, keys)
    admin.compact(topic)
    consumer = client.subscribe(topic, "s", initial_position=EARLIEST, is_read_compacted=True, receiver_queue_size=10)
    time.sleep(0.3)
    stats = admin.get(topic_path(topic, "stats"))
    assert isinstance(stats, dict) and stats["subscriptions"]["s"]["msgOutCounter"] <= 30
    assert payloads(receive(consumer, 501)) == [*values[::10], values[-1]]


@only_folio
def test_rewritten_batch_fits_a_small_message_limit(session_server: Server | None, tmp_path: Path, topic: str) -> None:
    if session_server is None:
        pytest.skip("an external server cannot be configured")

    # The values repeat at a distance that only Zstandard reaches, so no other codec fits the batch into the limit.
    values = [random.Random(index % 30).randbytes(1_500).hex().encode() for index in range(300)]
    keys = [f"key-{index}" for index in range(len(values))]

    server = Server([*shlex.split(os.environ["SERVER_COMMAND"]), "--set", "maxMessageSize=65536"], tmp_path)
    try:
        server.ensure_running()
        admin = Admin(server.http_url)
        with connect(server.url) as client:
            options = {"compression_type": pulsar.CompressionType.ZSTD, "batching_max_allowed_size_in_bytes": 1 << 20}
            send(batching_producer(client, topic, len(values), **options), values, keys)
            send(client.create_producer(topic), [b""] * 4, keys[:4])
            admin.compact(topic)

            consumer = client.subscribe(topic, "s", initial_position=EARLIEST, is_read_compacted=True)
            messages = receive(consumer, 296)
            intact = payloads(messages) == values[4:]
            assert intact
            for message in messages:
                consumer.acknowledge(message)
            consumer.close()

        stats = admin.get(topic_path(topic, "stats"))
        assert isinstance(stats, dict) and stats["subscriptions"]["s"]["msgBacklog"] == 0
    finally:
        server.kill()


@only_folio
def test_chunked_value_survives(client: pulsar.Client, admin: Admin, topic: str) -> None:
    producer, large = client.create_producer(topic, chunking_enabled=True), random.Random(1).randbytes(12 << 20)
    for value in (large[::-1], large):
        producer.send(value, partition_key="a")
    producer.send(b"small", partition_key="b")
    admin.compact(topic)
    # Comparing outside the assertion keeps pytest from computing a diff.
    intact = payloads(read(compacted_reader(client, topic), 2)) == [large, b"small"]
    assert intact


@only_folio
def test_resumed_consumer_sees_a_deletion_and_empties_its_backlog(
    client: pulsar.Client, admin: Admin, topic: str
) -> None:
    producer = client.create_producer(topic)
    send(producer, [b"a1", b"a2", b"b1"], ["a", "a", "b"])
    admin.compact(topic)
    for expected in ([b"a2", b"b1"], [b"", b"c2"]):
        consumer = client.subscribe(topic, "s", initial_position=EARLIEST, is_read_compacted=True)
        messages = receive(consumer, 2)
        assert payloads(messages) == expected
        assert_no_message(consumer)
        for message in messages:
            consumer.acknowledge(message)
        consumer.close()
        stats = admin.get(topic_path(topic, "stats"))
        assert isinstance(stats, dict) and stats["subscriptions"]["s"]["msgBacklog"] == 0
        send(producer, [b"", b"c1", b"c2"], ["a", "c", "c"])
        admin.compact(topic)


def test_table_view_after_truncation_and_a_kill(server: Server, admin: Admin, topic: str) -> None:
    with connect(server.url) as client:
        send(client.create_producer(topic), [b"old", b"kept", b"new"], ["a", "b", "a"])
    admin.compact(topic)
    admin.change("PUT", topic_path(topic, "unload"))
    admin.change("DELETE", topic_path(topic, "truncate"))
    server.stop(signal.SIGKILL)
    server.ensure_running()
    with connect(server.url) as client:
        view = client.create_table_view(topic)
        assert (len(view), view.get("a"), view.get("b")) == (2, b"new", b"kept")
        view.close()


@only_folio
@pytest.mark.parametrize("index_acks", [False, True])
@pytest.mark.parametrize("cause", ["close", "unload", "truncated"])
def test_acknowledged_values_of_partly_removed_batches_stay_acknowledged(
    client: pulsar.Client, admin: Admin, topic: str, cause: str, index_acks: bool
) -> None:
    values = numbered(40)
    keys = ["other" if index % 2 == 0 else f"key-{index}" for index in range(len(values))]
    producer = batching_producer(client, topic, 4, compression_type=pulsar.CompressionType.LZ4)
    send(producer, [*values, b"last"], [*keys, "other"])
    producer.close()
    admin.compact(topic)
    if cause == "truncated":
        admin.change("PUT", topic_path(topic, "unload"))
        admin.change("DELETE", topic_path(topic, "truncate"))

    left = [*values[1::2], b"last"]
    # Each batch has two values left. Only a client with index acknowledgements reports a single one.
    for acknowledged in [slice(2, 7 if index_acks else 6), slice(0, 2), slice(0, -1), slice(None)]:
        consumer = client.subscribe(
            topic, "s", initial_position=EARLIEST, is_read_compacted=True, batch_index_ack_enabled=index_acks
        )
        messages = receive(consumer, len(left))
        assert payloads(messages) == left
        for message in messages[acknowledged]:
            consumer.acknowledge(message)
        del left[acknowledged]

        consumer.close()
        if cause != "close":
            admin.change("PUT", topic_path(topic, "unload"))

    stats = admin.get(topic_path(topic, "stats"))
    assert isinstance(stats, dict) and stats["subscriptions"]["s"]["msgBacklog"] == 0
