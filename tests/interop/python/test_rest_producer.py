"""The REST producer."""

# The constructors of records are inherited from the client, which does not annotate them.
# mypy: disable-error-code="no-untyped-call"

import enum
import json
from typing import Any

import pulsar
import pytest
from pulsar import schema

from support.admin import Admin, topic_path
from support.messages import payloads, receive
from support.websockets import Json, encode, post

RECORD = json.dumps(
    {
        "type": "record",
        "name": "Order",
        "fields": [{"name": "id", "type": "int"}, {"name": "note", "type": ["null", "string"]}],
    }
)


class State(enum.Enum):
    NEW = 1
    PAID = 2


class Line(schema.Record):
    price = schema.Double(required=True)


class Invoice(schema.Record):
    id = schema.Integer(required=True)
    note = schema.String()
    state = schema.CustomEnum(State)
    lines = schema.Array(Line())
    tags = schema.Map(schema.Long())


def publish(admin: Admin, topic: str, body: Json) -> Any:
    response = post(admin, topic, body)
    assert response.status == 200, response
    return response.json()


def test_messages_arrive_with_their_fields(admin: Admin, client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "sub")
    first = {"payload": "héllo", "key": "k", "properties": {"a": "b"}, "eventTime": 1603045262772, "sequenceId": 4}
    response = publish(admin, topic, {"producerName": "rest", "messages": [first, {"payload": "two"}]})
    received = receive(consumer, 2)
    assert payloads(received) == ["héllo".encode(), b"two"]
    message = received[0]
    assert (message.partition_key(), message.properties(), message.event_timestamp()) == (
        "k",
        {"a": "b"},
        1603045262772,
    )
    ids = [f"{each.message_id().ledger_id()}:{each.message_id().entry_id()}:-1" for each in received]
    assert response["messagePublishResults"] == [{"messageId": id, "errorCode": 0, "schemaVersion": 0} for id in ids]


def test_partitions_take_turns_unless_one_is_named(admin: Admin, client: pulsar.Client, topic: str) -> None:
    admin.create_partitions(topic, 2)
    consumer = client.subscribe(topic, "sub")
    body = {"messages": [{"payload": "a"}, {"payload": "b"}]}
    for path, expected in ((topic, ["0", "1"]), (f"{topic}/partitions/1", ["1", "1"])):
        results = publish(admin, path, body)["messagePublishResults"]
        assert sorted(result["messageId"][-1] for result in results) == expected
        assert sorted(message.topic_name()[-1] for message in receive(consumer, 2)) == expected


@pytest.mark.parametrize(
    ("kind", "definition", "text", "expected"),
    [
        ("STRING", "", "text", b"text"),
        ("INT32", "", "-2", b"\xff\xff\xff\xfe"),
        ("DOUBLE", "", "1.5", b"\x3f\xf8\0\0\0\0\0\0"),
        ("BOOLEAN", "", "true", b"\x01"),
        ("JSON", RECORD, '{"id":1,"note":"a"}', b'{"id":1,"note":"a"}'),
        ("AVRO", RECORD, '{"id":1,"note":{"string":"a"}}', b"\x02\x02\x02a"),
    ],
    ids=lambda value: value if isinstance(value, str) and value.isupper() else "",
)
def test_a_payload_is_encoded_by_its_schema(
    admin: Admin, client: pulsar.Client, name: str, topic: str, kind: str, definition: str, text: str, expected: bytes
) -> None:
    consumer = client.subscribe(topic, "sub")
    schema = json.dumps({"type": kind, "schema": encode(definition.encode()), "properties": {}})
    for choice in ({"valueSchema": schema}, {"schemaVersion": 0}):
        assert publish(admin, topic, {**choice, "messages": [{"payload": text}]})["schemaVersion"] == 0
        [message] = receive(consumer, 1)
        assert (message.data(), message.schema_version()) == (expected, "\0" * 8)
    stored: Any = admin.get(f"schemas/public/default/{name}/schema")
    assert stored["type"] == kind


def test_what_a_json_producer_writes_can_be_published(admin: Admin, client: pulsar.Client, topic: str) -> None:
    invoices = schema.JsonSchema(Invoice)
    consumer = client.subscribe(topic, "sub", schema=invoices)
    written = invoices.encode(Invoice(id=1, state=State.PAID, lines=[Line(price=2.5)], tags={"a": 3})).decode()

    publish(admin, topic, {"schemaVersion": 0, "messages": [{"payload": written}, {"payload": '{"id": 2}'}]})
    full, sparse = (message.value() for message in receive(consumer, 2))
    assert (full.id, full.state, full.lines[0].price, sparse.id, sparse.note) == (1, State.PAID, 2.5, 2, None)


def test_a_key_schema_encodes_the_key(admin: Admin, client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "sub")
    key, value = (json.dumps({"type": kind, "schema": "", "properties": {}}) for kind in ("INT16", "STRING"))
    publish(admin, topic, {"keySchema": key, "valueSchema": value, "messages": [{"key": "258", "payload": "v"}]})
    [message] = receive(consumer, 1)
    assert (message.partition_key(), message.data()) == (encode(b"\x01\x02"), b"v")


def test_a_missing_topic_or_an_incompatible_schema_is_refused(admin: Admin, topic: str) -> None:
    def status(kind: str) -> int:
        schema = json.dumps({"type": kind, "schema": "", "properties": {}})
        return post(admin, topic, {"valueSchema": schema, "messages": [{"payload": "1"}]}).status

    # Pulsar reports both with 500.
    assert status("STRING") in (404, 500)
    admin.change("PUT", topic_path(topic, "subscription/sub"))
    assert status("STRING") == 200
    assert status("INT32") in (409, 500)
