"""Metadata, batching, compression, chunking, encryption and schemas."""

import os
import random
import time
from pathlib import Path

import pulsar
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from pulsar import schema

from support.admin import Admin
from support.messages import (
    EXCLUSIVE,
    SHARED,
    batching_producer,
    numbered,
    payloads,
    position,
    read_available,
    receive,
    send,
)

MAX_MESSAGE_BYTES = 5 * 1024 * 1024


def test_metadata_is_preserved(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    producer = client.create_producer(topic, producer_name="writer")
    properties = {"colour": "grün", "empty": ""}
    before = int(time.time() * 1000)
    sent = producer.send(bytes(range(256)), properties, partition_key="key", ordering_key="order", event_timestamp=1234)
    [message] = receive(consumer, 1)
    assert message.data() == bytes(range(256))
    assert message.properties() == properties
    assert (message.partition_key(), message.ordering_key()) == ("key", "order")
    assert (message.producer_name(), message.event_timestamp(), message.redelivery_count()) == ("writer", 1234, 0)
    assert before <= message.publish_timestamp() <= time.time() * 1000
    assert position(message.message_id()) == position(sent)


def test_empty_and_null_payloads(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    producer = client.create_producer(topic)
    producer.send(b"")
    producer.send(None)
    assert [(m.data(), m.has_null_value()) for m in receive(consumer, 2)] == [(b"", False), (b"", True)]


@pytest.mark.parametrize("compression", ["NONE", "LZ4", "ZLib", "ZSTD", "SNAPPY"])
def test_batches(client: pulsar.Client, topic: str, compression: str) -> None:
    consumer = client.subscribe(topic, "s", receiver_queue_size=15)
    producer = batching_producer(client, topic, 10, compression_type=getattr(pulsar.CompressionType, compression))
    values, keys = [value * 20 for value in numbered(45)], [f"key-{index}" for index in range(45)]
    ids = send(producer, values, keys)
    messages = receive(consumer, 45)
    assert payloads(messages) == values
    assert [message.partition_key() for message in messages] == keys
    assert [message.message_id().batch_index() for message in messages] == [index % 10 for index in range(45)]
    assert [position(message.message_id()) for message in messages] == [position(sent) for sent in ids]


@pytest.mark.parametrize("consumer_type", [EXCLUSIVE, SHARED], ids=["exclusive", "shared"])
def test_chunked_message(client: pulsar.Client, topic: str, consumer_type: object) -> None:
    consumer = client.subscribe(topic, "s", consumer_type)
    producer = client.create_producer(topic, chunking_enabled=True)
    large = random.Random(1).randbytes(2 * MAX_MESSAGE_BYTES + 1000)
    producer.send(large, {"size": "large"})
    producer.send(b"small")
    first, second = receive(consumer, 2)
    # Comparing outside the assertion keeps pytest from computing a diff of 10 MB.
    intact = first.data() == large
    assert intact
    assert (first.properties(), second.data()) == ({"size": "large"}, b"small")
    consumer.acknowledge(first)
    consumer.close()
    assert payloads(receive(client.subscribe(topic, "s", consumer_type), 1)) == [b"small"]


def test_size_limit_without_chunking(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    producer = client.create_producer(topic)
    with pytest.raises(pulsar.MessageTooBig):
        producer.send(bytes(MAX_MESSAGE_BYTES + 1))
    largest = random.Random(2).randbytes(MAX_MESSAGE_BYTES - 200)
    producer.send(largest)
    intact = payloads(receive(consumer, 1)) == [largest]
    assert intact


@pytest.fixture
def key_reader(tmp_path: Path) -> pulsar.CryptoKeyReader:
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    pem, public, private = serialization.Encoding.PEM, tmp_path / "public.pem", tmp_path / "private.pem"
    public.write_bytes(key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo))
    private.write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())
    )
    return pulsar.CryptoKeyReader(str(public), str(private))


def test_encrypted_batches(client: pulsar.Client, topic: str, key_reader: pulsar.CryptoKeyReader) -> None:
    consumer = client.subscribe(topic, "s", SHARED, crypto_key_reader=key_reader)
    producer = batching_producer(
        client, topic, 4, encryption_key="k", crypto_key_reader=key_reader, compression_type=pulsar.CompressionType.LZ4
    )
    send(producer, numbered(10))
    assert payloads(receive(consumer, 10)) == numbered(10)


@pytest.mark.skipif("ci/pulsar" in os.environ.get("SERVER_COMMAND", ""), reason="Pulsar keeps an encrypted tombstone")
def test_encrypted_values_survive_compaction(
    client: pulsar.Client, admin: Admin, topic: str, key_reader: pulsar.CryptoKeyReader
) -> None:
    producer = client.create_producer(topic, encryption_key="k", crypto_key_reader=key_reader)
    send(producer, [b"a1", b"b1", b"c", b"a2", b""], ["a", "b", "c", "a", "b"])
    admin.compact(topic)
    reader = client.create_reader(
        topic, pulsar.MessageId.earliest, is_read_compacted=True, crypto_key_reader=key_reader
    )
    assert read_available(reader) == [b"c", b"a2"]


def test_consumer_without_the_key_sees_ciphertext(
    client: pulsar.Client, topic: str, key_reader: pulsar.CryptoKeyReader
) -> None:
    with_key = client.subscribe(topic, "with", crypto_key_reader=key_reader)
    without_key = client.subscribe(topic, "without", crypto_failure_action=pulsar.ConsumerCryptoFailureAction.CONSUME)
    client.create_producer(topic, encryption_key="k", crypto_key_reader=key_reader).send(b"secret text")
    assert payloads(receive(with_key, 1)) == [b"secret text"]
    [message] = receive(without_key, 1)
    context = message.encryption_context()
    assert b"secret text" not in message.data()
    assert context is not None
    [key] = context.keys()
    assert key.key == "k"


def test_string_schema(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s", schema=schema.StringSchema())
    client.create_producer(topic, schema=schema.StringSchema()).send("grüße")
    assert receive(consumer, 1)[0].value() == "grüße"


class Order(schema.Record):
    item = schema.String()
    quantity = schema.Integer()


def test_json_schema(client: pulsar.Client, topic: str) -> None:
    producer = client.create_producer(topic, schema=schema.JsonSchema(Order))
    consumer = client.subscribe(topic, "s", schema=schema.JsonSchema(Order))
    producer.send(Order(item="pencil", quantity=3))  # type: ignore[no-untyped-call]
    order = receive(consumer, 1)[0].value()
    assert (order.item, order.quantity) == ("pencil", 3)
