"""Replication from Apache Pulsar to Folio. Run these tests with `ci/migration`, which starts both servers."""

import json
import os
import shlex
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pulsar
import pytest
from pulsar.schema import Integer, JsonSchema, Record, String

from support.admin import Admin, topic_path
from support.forwarder import Forwarder, forward
from support.messages import DEADLINE_MS, EARLIEST, QUIET_MS, connect, numbered, payloads, send, wait_until
from support.server import Server

pytestmark = pytest.mark.timeout(120)

CLUSTERS = ["standalone", "folio"]
# Pulsar skips a message that exceeds the destination's limit once it has added its own metadata.
FOLIO_SETTINGS = ["--set", "clusterName=folio", "--set", f"maxMessageSize={6 << 20}"]


@dataclass(frozen=True)
class Servers:
    pulsar: Server
    folio: Server
    # Pulsar reaches Folio's binary protocol through this forwarder.
    forwarder: Forwarder


@dataclass(frozen=True)
class Migration:
    """A namespace that Pulsar replicates to Folio."""

    namespace: str
    old: pulsar.Client
    new: pulsar.Client
    old_admin: Admin
    new_admin: Admin

    @property
    def topic(self) -> str:
        return f"persistent://{self.namespace}/orders"


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    script = Path(__file__).parents[3] / "ci" / "pulsar"
    old = Server(["bash", str(script), "serve", "--no-sync"], tmp_path_factory.mktemp("pulsar"))
    command = [*shlex.split(os.environ["SERVER_COMMAND"]), *FOLIO_SETTINGS]
    new = Server(command, tmp_path_factory.mktemp("folio"))
    try:
        old.ensure_running()
        with forward(new.url) as forwarder:
            admin, cluster = Admin(old.http_url), {"serviceUrl": new.http_url, "brokerServiceUrl": forwarder.url}
            assert admin.request("PUT", "clusters/folio", json.dumps(cluster)).status == 200
            admin.change("PUT", "tenants/shop", json.dumps({"allowedClusters": CLUSTERS}))
            yield Servers(old, new, forwarder)
    finally:
        old.stop(signal.SIGKILL)
        new.stop(signal.SIGKILL)


@pytest.fixture
def migration(servers: Servers, name: str) -> Iterator[Migration]:
    servers.folio.ensure_running()
    namespace, old_admin, new_admin = f"shop/{name}", Admin(servers.pulsar.http_url), Admin(servers.folio.http_url)
    assert new_admin.request("PUT", "tenants/shop", '{"allowedClusters": ["folio"]}').status in (204, 409)
    new_admin.change("PUT", f"namespaces/{namespace}")
    new_admin.change("POST", f"namespaces/{namespace}/deduplication", "true")
    old_admin.change("PUT", f"namespaces/{namespace}", json.dumps({"replication_clusters": CLUSTERS}))
    with connect(servers.pulsar.url) as old, connect(servers.folio.url) as new:
        yield Migration(namespace, old, new, old_admin, new_admin)


def subscribe(migration: Migration, **options: Any) -> pulsar.Consumer:
    consumer: pulsar.Consumer = migration.new.subscribe(migration.topic, "s", initial_position=EARLIEST, **options)
    return consumer


def receive(consumer: pulsar.Consumer, count: int) -> list[pulsar.Message]:
    """Receives exactly `count` messages."""
    messages = [consumer.receive(DEADLINE_MS) for _ in range(count)]
    with pytest.raises(pulsar.Timeout):
        consumer.receive(QUIET_MS)
    return messages


def read_object(admin: Admin, topic: str, route: str) -> dict[str, Any]:
    value = admin.get(topic_path(topic, route))
    assert isinstance(value, dict), value
    return value


def replication(admin: Admin, topic: str, cluster: str) -> dict[str, Any]:
    """Returns the statistics of a topic's replicator, which are empty until it exists."""
    return dict(read_object(admin, topic, "stats")["replication"].get(cluster, {}))


def wait_until_replicated(migration: Migration) -> None:
    def is_done() -> bool:
        return replication(migration.old_admin, migration.topic, "folio").get("replicationBacklog") == 0

    wait_until(is_done, "Pulsar has all receipts")


def test_batched_compressed_chunked_and_local_messages(migration: Migration) -> None:
    old, topic, large = migration.old, migration.topic, os.urandom(12 << 20)
    batching = old.create_producer(topic, batching_enabled=True, compression_type=pulsar.CompressionType.LZ4)
    send(batching, numbered(900))
    batching.send(b"local", disable_replication=True)
    old.create_producer(topic, chunking_enabled=True, batching_enabled=False).send(large)
    batching.send(b"last", properties={"colour": "red"}, partition_key="key", event_timestamp=7)
    messages = receive(subscribe(migration), 902)
    assert payloads(messages) == [*numbered(900), large, b"last"]
    last = messages[-1]
    assert (last.properties()["colour"], last.partition_key(), last.event_timestamp()) == ("red", "key", 7)
    wait_until_replicated(migration)


def test_a_delayed_message_is_not_delivered_early(migration: Migration) -> None:
    consumer = subscribe(migration, consumer_type=pulsar.ConsumerType.Shared)
    producer = migration.old.create_producer(migration.topic, batching_enabled=False)
    producer.send(b"tomorrow", deliver_at=int(time.time() + 86_400) * 1000)
    producer.send(b"now")
    assert payloads(receive(consumer, 1)) == [b"now"]


def test_pulsar_creates_and_grows_a_partitioned_topic(migration: Migration) -> None:
    topic = migration.topic
    migration.old_admin.create_partitions(topic, 3)
    wait_until(lambda: migration.new_admin.request("GET", topic_path(topic, "partitions")).status == 200, "it exists")
    assert migration.new_admin.partitions(topic) == 3
    migration.old_admin.change("POST", topic_path(topic, "partitions"), "4")
    assert migration.new_admin.partitions(topic) == 4
    send(migration.old.create_producer(topic, batching_enabled=False), numbered(40))
    messages = receive(subscribe(migration), 40)
    assert sorted(payloads(messages)) == numbered(40)
    assert len({message.topic_name() for message in messages}) == 4


def test_an_existing_partitioned_topic_follows_the_documented_steps(migration: Migration) -> None:
    topic, path = migration.topic, f"namespaces/{migration.namespace}/replication"
    assert migration.old_admin.request("POST", path, '["standalone"]').status == 200
    migration.old_admin.create_partitions(topic, 2)
    producer = migration.old.create_producer(topic, batching_enabled=False)
    producer.send(b"before")
    migration.new_admin.create_partitions(topic, 2)
    assert migration.old_admin.request("POST", path, json.dumps(CLUSTERS)).status == 200
    partitions = (f"{topic}-partition-0", f"{topic}-partition-1")
    wait_until(
        lambda: all(replication(migration.old_admin, each, "folio").get("connected") for each in partitions),
        "both partitions are connected",
    )
    send(producer, numbered(10))
    assert sorted(payloads(receive(subscribe(migration), 10))) == numbered(10)


def test_schemas_arrive_under_folios_versions(migration: Migration) -> None:
    def order(**fields: Any) -> Any:
        return type("Order", (Record,), {"id": Integer(), **fields})

    own, first, second = (order(**fields) for fields in ({"own": String()}, {}, {"note": String()}))
    for admin in (migration.old_admin, migration.new_admin):
        admin.change("PUT", f"namespaces/{migration.namespace}/schemaCompatibilityStrategy", '"ALWAYS_COMPATIBLE"')
    migration.new.create_producer(migration.topic, schema=JsonSchema(own))
    for record in (first(id=1), second(id=2, note="two"), first(id=3)):
        migration.old.create_producer(migration.topic, schema=JsonSchema(type(record))).send(record)
    messages = receive(subscribe(migration, schema=JsonSchema(second)), 3)
    assert [(message.value().id, message.value().note) for message in messages] == [(1, None), (2, "two"), (3, None)]

    def fields(message: pulsar.Message) -> list[str]:
        version = int.from_bytes(message.schema_version().encode(), "big")
        schema = migration.new_admin.get(f"schemas/{migration.namespace}/orders/schema/{version}")
        assert isinstance(schema, dict)
        return [field["name"] for field in json.loads(schema["data"])["fields"]]

    assert [fields(message) for message in messages] == [["id"], ["id", "note"], ["id"]]


def test_the_markers_of_a_replicated_subscription_are_not_delivered(migration: Migration) -> None:
    topic = migration.topic
    migration.old.subscribe(topic, "replicated", replicate_subscription_state_enabled=True)
    producer = migration.old.create_producer(topic, batching_enabled=False)
    producer.send(b"first")
    wait_until(lambda: read_object(migration.old_admin, topic, "internalStats")["entriesAddedCounter"] > 1, "a marker")
    producer.send(b"second")
    assert payloads(receive(subscribe(migration), 2)) == [b"first", b"second"]
    wait_until_replicated(migration)
    assert replication(migration.old_admin, topic, "folio")["msgOutCount"] > 2


@pytest.mark.parametrize("deduplicates", [True, False])
def test_lost_receipts_and_a_kill_of_folio(servers: Servers, migration: Migration, deduplicates: bool) -> None:
    topic, values = migration.topic, numbered(500)
    migration.new_admin.change("POST", f"namespaces/{migration.namespace}/deduplication", json.dumps(deduplicates))
    consumer = subscribe(migration)
    producer = migration.old.create_producer(topic, batching_enabled=False)
    producer.send(b"first")
    wait_until_replicated(migration)
    servers.forwarder.muted.set()
    try:
        send(producer, values)
        assert payloads(receive(consumer, 501)) == [b"first", *values]
        consumer.close()
        servers.folio.stop(signal.SIGKILL)
    finally:
        servers.forwarder.muted.clear()
    servers.folio.ensure_running()
    producer.send(b"last")
    expected = [b"first", *values * (1 if deduplicates else 2), b"last"]
    assert payloads(receive(subscribe(migration), len(expected))) == expected
    wait_until_replicated(migration)
