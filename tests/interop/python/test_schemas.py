"""The schema registry: evolution, rejection, partitions, verdicts and restarts."""

# The constructors of records are inherited from the client, which does not annotate them.
# mypy: disable-error-code="no-untyped-call"

import json
import signal
from pathlib import Path

import pulsar
import pytest
from pulsar import schema

from support.admin import Admin, topic_path
from support.messages import connect, receive
from support.server import Server

VERDICTS = Path(__file__).parents[3] / "server/tests/serve/schemas/verdicts.jsonl"


class Address(schema.Record):
    city = schema.String()


class Order(schema.Record):
    item = schema.String()
    addresses = schema.Array(Address())


class CountedOrder(schema.Record):
    item = schema.String()
    addresses = schema.Array(Address())
    count = schema.Integer(required_default=True)


class Refund(schema.Record):
    amount = schema.Long(required=True)


def versions(admin: Admin, name: str) -> list[int]:
    listed = admin.get(f"schemas/public/default/{name}/schemas")
    assert isinstance(listed, dict)
    return [row["version"] for row in listed["getSchemaResponses"]]


def version(message: pulsar.Message) -> int:
    return int.from_bytes(message.schema_version().encode(), "big")


@pytest.mark.parametrize("partitions", [0, 3])
def test_schema_evolves(client: pulsar.Client, admin: Admin, name: str, topic: str, partitions: int) -> None:
    if partitions:
        admin.create_partitions(topic, partitions)
    consumer = client.subscribe(topic, "s", schema=schema.JsonSchema(CountedOrder))
    client.create_producer(topic, schema=schema.JsonSchema(Order)).send(Order(item="old"))
    client.create_producer(topic, schema=schema.JsonSchema(CountedOrder)).send(CountedOrder(item="new", count=2))
    received = {message.value().item: (message.value().count, version(message)) for message in receive(consumer, 2)}
    assert received == {"old": (None, 1), "new": (2, 0)}
    assert versions(admin, name) == [0, 1]


@pytest.mark.parametrize("domain", ["persistent", "non-persistent"])
def test_incompatible_schemas_are_refused(client: pulsar.Client, admin: Admin, name: str, domain: str) -> None:
    topic = f"{domain}://public/default/{name}"
    client.create_producer(topic, schema=schema.JsonSchema(Order))
    for other in (schema.JsonSchema(Refund), schema.StringSchema()):
        with pytest.raises(pulsar.IncompatibleSchema):
            client.create_producer(topic, schema=other)
        with pytest.raises(pulsar.IncompatibleSchema):
            client.subscribe(topic, "s", schema=other)
    assert versions(admin, name) == [0]


def test_consumer_with_a_schema_is_refused_on_raw_messages(client: pulsar.Client, topic: str) -> None:
    client.subscribe(topic, "retains").close()
    producer = client.create_producer(topic)
    producer.send(b"raw")
    producer.close()
    with pytest.raises(pulsar.IncompatibleSchema):
        client.subscribe(topic, "s", schema=schema.JsonSchema(Order))


def test_namespace_policies_apply(client: pulsar.Client, admin: Admin, name: str) -> None:
    namespace, topic = f"namespaces/public/{name}", f"persistent://public/{name}/t"
    admin.change("PUT", namespace)
    admin.change("POST", f"{namespace}/isAllowAutoUpdateSchema", "false")
    admin.change("POST", f"{namespace}/schemaValidationEnforced", "true")
    body = json.dumps({"type": "JSON", "schema": json.dumps(Order.schema()), "properties": {}})
    assert admin.request("POST", f"schemas/public/{name}/t/schema", body).json() == {"version": {"version": 0}}
    client.create_producer(topic, schema=schema.JsonSchema(Order))
    for other in (schema.JsonSchema(CountedOrder), schema.BytesSchema()):
        with pytest.raises(pulsar.IncompatibleSchema):
            client.create_producer(topic, schema=other)
    assert admin.get(topic_path(topic, "schemaValidationEnforced?applied=true")) is True


def test_verdicts_match_the_table(admin: Admin, name: str) -> None:
    admin.change("PUT", f"namespaces/public/{name}")
    admin.change("PUT", f"namespaces/public/{name}/schemaCompatibilityStrategy", '"BACKWARD"')
    rows = [json.loads(line) for line in VERDICTS.read_text(encoding="utf-8").splitlines()]
    for index, row in enumerate(rows):
        outcomes = []
        for definition in (row["old"], row["new"]):
            text = definition if isinstance(definition, str) else json.dumps(definition)
            body = json.dumps({"type": row["type"], "schema": text, "properties": {}})
            response = admin.request("POST", f"schemas/public/{name}/t{index}/schema", body)
            status = response.status
            outcomes.append(json.loads(response.body)["version"]["version"] if status == 200 else status)
        expected = {"same": 0, "compatible": 1, "incompatible": 409, "invalid": 422}[row["verdict"]]
        # docs/server/pulsar-compatibility.md lists the cases in which Pulsar answers differently.
        assert outcomes in ([0, expected], [0, row.get("statusInPulsar", expected)]), row["case"]


def test_an_enum_with_a_default_gains_a_symbol(client: pulsar.Client, topic: str) -> None:
    def states(symbols: list[str], **attributes: str) -> schema.AvroSchema:
        state = {"type": "enum", "name": "State", "symbols": symbols, **attributes}
        fields = [{"name": "state", "type": state}]
        return schema.AvroSchema(None, schema_definition={"type": "record", "name": "Order", "fields": fields})

    client.create_producer(topic, schema=states(["OTHER", "NEW"]))
    older = states(["OTHER", "NEW"], default="OTHER")
    client.create_producer(topic, schema=older)
    consumer = client.subscribe(topic, "s", schema=older)

    client.create_producer(topic, schema=states(["OTHER", "NEW", "PAID"], default="OTHER")).send({"state": "PAID"})
    assert receive(consumer, 1)[0].value() == {"state": "OTHER"}


@pytest.mark.timeout(240)
def test_schemas_survive_a_kill(server: Server, admin: Admin, name: str, topic: str) -> None:
    with connect(server.url) as client:
        client.subscribe(topic, "s", schema=schema.JsonSchema(Order)).close()
        client.create_producer(topic, schema=schema.JsonSchema(CountedOrder)).send(CountedOrder(item="a", count=1))
    server.stop(signal.SIGKILL)
    server.ensure_running()
    assert versions(admin, name) == [0, 1]
    with connect(server.url) as client:
        with pytest.raises(pulsar.IncompatibleSchema):
            client.create_producer(topic, schema=schema.JsonSchema(Refund))
        client.create_producer(topic, schema=schema.JsonSchema(Order)).send(Order(item="b"))
        messages = receive(client.subscribe(topic, "s", schema=schema.JsonSchema(CountedOrder)), 2)
        assert [(message.value().item, version(message)) for message in messages] == [("a", 1), ("b", 0)]
