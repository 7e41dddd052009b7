"""`folio migrate` from Apache Pulsar. Run these tests with `ci/migration`, which starts both servers."""

import json
import os
import re
import signal
import subprocess
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pulsar
import pytest
from pulsar.schema import Integer, JsonSchema, Record, String, StringSchema

from support.admin import Admin, topic_path
from support.certificates import Authority, TlsServer
from support.counting import counting_proxy
from support.messages import (
    EARLIEST,
    SHARED,
    assert_no_message,
    batching_producer,
    connect,
    numbered,
    payloads,
    read,
    read_available,
    receive,
    send,
    wait_until,
)
from support.server import Server

pytestmark = pytest.mark.timeout(300)

IS_PULSAR_4 = os.environ.get("PULSAR_VERSION", "").startswith("4.")
MAX_MESSAGE_SIZE = (5 << 20) + (4 << 10)
RETAIN_ALL = {"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}


def change(server: Server, method: str, path: str, body: object = None) -> None:
    response = Admin(server.http_url).request(method, path, None if body is None else json.dumps(body))
    assert response.status in (200, 204), response


def get(server: Server, path: str) -> Any:
    return Admin(server.http_url).get(path)


def run(command: list[str], code: int = 0) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    output = result.stdout + result.stderr
    print(output)
    assert result.returncode == code
    return output


@dataclass(frozen=True)
class Move:
    """A namespace on Pulsar, with its own tenant, and the Folio server that it moves to."""

    old: Server
    new: Server
    namespace: str

    @property
    def path(self) -> str:
        return f"namespaces/{self.namespace}"

    @property
    def topic(self) -> str:
        return f"persistent://{self.namespace}/orders"

    def command(self, *flags: str, to: str | None = None, source: str | None = None) -> list[str]:
        sides = ["--from", source or self.old.http_url, "--to", to or self.new.http_url]
        return [os.environ["FOLIO_BIN"], "migrate", *sides, "--namespace", self.namespace, *flags]

    def apply(self, *flags: str, code: int = 0) -> str:
        return run(self.command("--apply", *flags), code)

    def publish(self, values: list[bytes], topic: str | None = None) -> None:
        """Publishes on Pulsar, after creating the subscription `s`."""
        with connect(self.old.url) as client:
            client.subscribe(topic or self.topic, "s", initial_position=EARLIEST).close()
            send(client.create_producer(topic or self.topic, batching_enabled=False, block_if_queue_full=True), values)

    def acknowledge(self, backlog: list[bytes], kept: list[bytes], subscription: str = "s") -> None:
        """Receives `backlog` on Pulsar, and acknowledges the messages that are not `kept`."""
        with connect(self.old.url) as client:
            consumer = client.subscribe(self.topic, subscription, initial_position=EARLIEST)
            for message in receive(consumer, len(backlog)):
                if message.data() not in kept:
                    consumer.acknowledge(message)
            consumer.close()

    def backlog(self, count: int, subscription: str = "s", topic: str | None = None) -> list[bytes]:
        """Returns the backlog on Folio, which must have exactly `count` messages."""
        with connect(self.new.url) as client:
            consumer = client.subscribe(topic or self.topic, subscription)
            messages = receive(consumer, count)
            assert_no_message(consumer)
            return payloads(messages)


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    script = Path(__file__).parents[3] / "ci" / "pulsar"
    server = Server(["bash", script, "serve", "--no-sync"], tmp_path_factory.mktemp("pulsar"))
    try:
        server.ensure_running()
        yield server
    finally:
        server.kill()


@pytest.fixture(scope="module")
def new(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    settings = [f"--set=clusterName=folio-{uuid.uuid4().hex[:8]}", f"--set=maxMessageSize={MAX_MESSAGE_SIZE}"]
    server = Server([os.environ["FOLIO_BIN"], "serve", *settings], tmp_path_factory.mktemp("folio"))
    yield server
    server.kill()


@pytest.fixture
def move(old: Server, new: Server, name: str) -> Move:
    new.ensure_running()
    change(old, "PUT", f"tenants/{name}", {"adminRoles": ["ops"], "allowedClusters": ["standalone"]})
    change(old, "PUT", f"namespaces/{name}/eu", {"replication_clusters": ["standalone"]})
    return Move(old, new, f"{name}/eu")


def test_settings_are_planned_and_then_copied(move: Move, name: str) -> None:
    topic = topic_path(move.topic, "").rstrip("/")
    change(move.old, "PUT", f"{topic}/partitions", 2)
    change(move.old, "PUT", f"non-persistent/{move.namespace}/ticks/partitions", 3)
    change(move.old, "PUT", f"{topic}/subscription/s", {"ledgerId": -1, "entryId": -1})
    rate = {"publishThrottlingRateInMsg": 5000, "publishThrottlingRateInByte": -1}
    settings: list[tuple[str, str, object]] = [
        ("POST", f"{move.path}/retention", {"retentionTimeInMinutes": 600, "retentionSizeInMB": 500}),
        ("POST", f"{move.path}/messageTTL", 86400),
        ("POST", f"{move.path}/deduplication", True),
        ("POST", f"{move.path}/publishRate", rate),
        ("PUT", f"{move.path}/schemaCompatibilityStrategy", "BACKWARD"),
        ("PUT", f"{move.path}/properties", {"team": "billing"}),
        ("POST", f"{topic}/retention", RETAIN_ALL),
        ("POST", f"{topic}/maxProducers", 7),
        ("POST", f"{topic}/maxConsumers?isGlobal=true", 9),
        ("POST", f"{topic}/subscriptionTypesEnabled", ["Shared"]),
        ("PUT", f"{topic}/properties", {"colour": "red"}),
        ("PUT", f"{topic}/subscription/s/properties", {"size": "large"}),
    ]
    for method, path, value in settings:
        change(move.old, method, path, value)
    change(move.old, "POST", f"{move.path}/backlogQuota", {"limitSize": 1 << 20, "policy": "producer_exception"})
    age_quota = {"limitTime": 3600, "policy": "producer_exception"}
    change(move.old, "POST", f"{topic}/backlogQuota?backlogQuotaType=message_age", age_quota)
    change(move.old, "POST", f"{move.path}/permissions/reader", ["consume"])
    change(move.old, "POST", f"{move.path}/permissions/subscription/s", ["reader"])
    change(move.old, "POST", f"{topic}/permissions/writer", ["produce"])
    change(move.old, "POST", f"{move.path}/subscriptionAuthMode", "Prefix")
    before = get(move.old, move.path)

    accept = "--accept=subscription-auth-mode"
    plan = run(move.command(accept))
    assert "subscription_auth_mode is left out" in plan
    assert "Warnings: 1." in plan
    assert get(move.old, move.path) == before
    assert name not in get(move.new, "tenants")

    def changes(output: str) -> list[str]:
        return sorted(line for line in output.splitlines() if line.startswith(("Pulsar  ", "Folio  ")))

    assert changes(move.apply("--final", accept)) == changes(plan)
    assert changes(move.apply("--final", accept)) == []

    change(move.new, "DELETE", f"{move.path}/property/folio.migrate.stage")
    for _, path, value in settings:
        assert get(move.new, path.partition("?")[0]) == value, path
    assert get(move.new, f"{move.path}/backlogQuotaMap")["destination_storage"]["limitSize"] == 1 << 20
    assert get(move.new, f"{topic}/backlogQuotaMap")["message_age"]["limitTime"] == 3600
    assert get(move.new, move.path)["auth_policies"] == before["auth_policies"]
    assert get(move.new, f"tenants/{name}")["adminRoles"] == ["ops"]
    assert get(move.new, f"non-persistent/{move.namespace}/ticks/partitions")["partitions"] == 3


def test_positions_of_unloaded_partitions_and_what_appears_later(move: Move) -> None:
    values = numbered(300)
    odd_name = "büro +1%"
    change(move.old, "POST", f"{move.path}/retention", RETAIN_ALL)
    change(move.old, "PUT", topic_path(move.topic, "partitions"), 2)
    change(move.old, "POST", topic_path(move.topic, "replication"), ["standalone"])
    for half in (values[:150], values[150:]):
        move.publish(half)
        change(move.old, "PUT", topic_path(move.topic, "unload"))
    move.acknowledge(values, kept=values[100::7])
    change(move.old, "PUT", topic_path(move.topic, "unload"))

    move.apply()
    assert sorted(move.backlog(len(values[100::7]))) == values[100::7]
    assert get(move.old, f"{move.path}/backlogQuotaMap") == {}

    with connect(move.new.url) as client:
        client.create_producer(move.topic).send(b"on Folio")
    move.acknowledge(values[100::7], kept=[values[107]])
    assert f"Copies compared: {len(values[100::7])}." in move.apply("--accept=unmatched")

    later = f"{move.topic}-later"
    move.publish([b"later"], later)
    move.acknowledge(values, kept=values[-2:], subscription=odd_name)
    move.apply("--accept=unmatched")
    assert sorted(move.backlog(2)) == [values[107], b"on Folio"]
    assert sorted(move.backlog(3, odd_name)) == [*values[-2:], b"on Folio"]
    assert move.backlog(1, topic=later) == [b"later"]


def test_batches_chunks_markers_and_termination(move: Move) -> None:
    values = numbered(30)
    large = os.urandom(11 << 20)
    with connect(move.old.url) as client:
        consumer = client.subscribe(move.topic, "s", SHARED, replicate_subscription_state_enabled=True)
        send(batching_producer(client, move.topic, 10), values)
        for message in receive(consumer, 30)[10:25]:
            consumer.acknowledge(message)
        consumer.close()
        client.create_producer(move.topic, chunking_enabled=True, batching_enabled=False).send(large)
    move.apply()

    def entries() -> int:
        return int(get(move.old, topic_path(move.topic, "internalStats"))["numberOfEntries"])

    with connect(move.old.url) as client:
        client.create_producer(move.topic).send(b"last")
        # Three batches, three chunks and that message.
        wait_until(lambda: entries() > 7, "Pulsar has written a marker")
    change(move.old, "POST", topic_path(move.topic, "terminate"))
    move.apply("--final")

    assert move.backlog(22) == [*values[:10], *values[20:], large, b"last"]
    assert get(move.new, topic_path(move.topic, "internalStats"))["state"] == "Terminated"
    assert get(move.new, topic_path(move.topic, "subscription/s/replicatedSubscriptionStatus")) == {move.topic: True}


def test_copies_name_the_right_version_of_a_history_that_is_now_incompatible(move: Move) -> None:
    first, unused, last = (
        type("Order", (Record,), {field: kind(required=True)})
        for field, kind in (("id", Integer), ("id", String), ("note", String))
    )
    schemas = f"schemas/{move.namespace}/orders"
    change(move.old, "PUT", f"{move.path}/schemaCompatibilityStrategy", "ALWAYS_COMPATIBLE")
    move.publish([b"plain"])
    with connect(move.old.url) as client:
        producers = [client.create_producer(move.topic, schema=JsonSchema(each)) for each in (first, unused, last)]
        producers[2].send(last(note="one"))
        producers[0].send(first(id=2))
    change(move.old, "PUT", f"{move.path}/schemaCompatibilityStrategy", "FULL")
    change(move.old, "POST", f"{move.path}/isAllowAutoUpdateSchema", False)
    change(move.old, "POST", f"{move.path}/schemaValidationEnforced", True)

    move.apply()

    def history(server: Server) -> list[tuple[int, str]]:
        return [(each["version"], each["data"]) for each in get(server, f"{schemas}/schemas")["getSchemaResponses"]]

    assert history(move.new) == history(move.old)
    with connect(move.new.url) as client:
        consumer = client.subscribe(move.topic, "s")
        versions = [message.schema_version().encode() for message in receive(consumer, 3)]
        assert versions == [b"", (2).to_bytes(8, "big"), bytes(8)]
        assert_no_message(consumer)


def test_kills_of_the_command_and_of_folio(move: Move) -> None:
    values = numbered(3000)
    change(move.old, "POST", f"{move.path}/retention", RETAIN_ALL)
    move.publish(values)
    move.acknowledge(values, kept=values[500::3])
    rate = {"dispatchThrottlingRateInMsg": 100, "dispatchThrottlingRateInByte": -1, "ratePeriodInSecond": 1}
    change(move.old, "POST", f"{move.path}/replicatorDispatchRate", rate)

    # The last text is in the progress, which is printed while the copy is throttled.
    for text in ("create the subscription", "set the replication clusters", "  copying "):
        command = move.command("--apply")
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            assert process.stdout is not None
            assert any(text in line for line in process.stdout), text
            process.kill()

    move.new.stop(signal.SIGKILL)
    move.new.ensure_running()
    change(move.old, "DELETE", f"{move.path}/replicatorDispatchRate")
    # In Pulsar 4.0.7, a replicator that was throttled can stop reading until its topic is unloaded.
    change(move.old, "PUT", topic_path(move.topic, "unload"))
    move.apply()

    move.new.stop(signal.SIGKILL)
    move.new.ensure_running()
    assert move.backlog(len(values[500::3])) == values[500::3]
    assert get(move.old, topic_path(move.topic, "stats"))["subscriptions"]["s"]["msgBacklog"] == len(values[500::3])
    assert get(move.old, "brokers/configuration/runtime")["replicationStartAt"] == "latest"
    assert "replicationStartAt" not in get(move.old, "brokers/configuration/values")


def test_skipped_messages_differ_until_they_are_consumed_on_pulsar(move: Move) -> None:
    move.apply()
    clusters = get(move.old, f"{move.path}/replication")
    change(move.old, "POST", f"{move.path}/replication", ["standalone"])
    move.publish([b"early"])
    change(move.old, "POST", f"{move.path}/replication", clusters)
    wait_until(lambda: get(move.old, topic_path(move.topic, "stats"))["replication"], "it replicates from the end")
    with connect(move.old.url) as client:
        producer = client.create_producer(move.topic, batching_enabled=False)
        producer.send(b"local", disable_replication=True)
        producer.send(b"copied")

    output = move.apply(code=1)
    assert ":0: published before replication began" in output
    assert ":1: the producer has disabled" in output

    move.acknowledge([b"early", b"local", b"copied"], kept=[b"copied"])
    move.apply()
    assert move.backlog(1) == [b"copied"]


def test_copying_again(move: Move) -> None:
    values = numbered(10)
    change(move.old, "POST", f"{move.path}/deduplication", True)
    move.publish(values)
    move.apply()

    change(move.old, "POST", f"{move.path}/replication", ["standalone"])
    stats = topic_path(move.topic, "internalStats")
    wait_until(lambda: "pulsar.repl." not in str(get(move.old, stats)["cursors"]), "the replicator is removed")
    change(move.new, "DELETE", topic_path(move.topic, "").rstrip("/") + "?force=true")

    move.apply("--final")
    assert move.backlog(len(values)) == values


def compact_and_trim(move: Move, topic: str) -> None:
    """Leaves all values of `topic` only in its compacted ledger, and adds the value `last` to its log."""
    for is_last in (False, True):
        if is_last:
            # Pulsar may keep the ledger that has the last entry.
            with connect(move.old.url) as client:
                client.create_producer(topic).send(b"last", partition_key="last")
        Admin(move.old.http_url).compact(topic)
        change(move.old, "PUT", topic_path(topic, "unload"))

    def is_trimmed() -> bool:
        change(move.old, "POST", topic_path(topic, "trim"))
        return bool(get(move.old, topic_path(topic, "internalStats"))["numberOfEntries"] <= 1)

    wait_until(is_trimmed, "the log is trimmed")


def compacted_view(server: Server, topic: str) -> list[bytes]:
    with connect(server.url) as client:
        return read_available(client.create_reader(topic, pulsar.MessageId.earliest, is_read_compacted=True))


@pytest.mark.parametrize("deduplicates", [False, True])
def test_compacted_values_precede_the_log(move: Move, deduplicates: bool) -> None:
    values = numbered(1500)
    keys = [value.decode() for value in values]
    with connect(move.old.url) as client:
        send(batching_producer(client, move.topic, 10), values[:20], keys[:20])
        producer = client.create_producer(move.topic, batching_enabled=False, block_if_queue_full=True)
        send(producer, values[15:], keys[15:])
    compact_and_trim(move, move.topic)
    change(move.old, "POST", f"{move.path}/deduplication", deduplicates)
    with connect(move.old.url) as client:
        client.subscribe(move.topic, "s").close()
        send(client.create_producer(move.topic, batching_enabled=False), [b"", b"newer"], keys[-2:])

    assert "copy the values that only the compacted ledger has" in run(move.command())
    move.apply()
    assert sorted(get(move.old, topic_path(move.topic, "subscriptions"))) == ["__compaction", "s"]
    assert "Pulsar and Folio agree." in move.apply("--final")

    wait_until(lambda: get(move.new, topic_path(move.topic, "compaction"))["status"] == "SUCCESS", "it is compacted")
    # The Python client returns a message that was removed from its batch as an empty one.
    assert [value for value in compacted_view(move.new, move.topic) if value] == [*values[:-2], b"last", b"newer"]
    assert move.backlog(2) == [b"", b"newer"]


def test_compacted_values_of_a_partition_keep_their_metadata_and_schema(move: Move) -> None:
    partition = f"{move.topic}-partition-1"
    change(move.old, "PUT", topic_path(move.topic, "partitions"), 2)
    # After this deletion, the versions have other numbers on Folio.
    change(
        move.old, "POST", f"schemas/{move.namespace}/orders/schema", {"type": "INT32", "schema": "", "properties": {}}
    )
    change(move.old, "DELETE", f"schemas/{move.namespace}/orders/schema")
    with connect(move.old.url) as client:
        producer = client.create_producer(partition, schema=StringSchema())
        producer.send("value", partition_key="ключ", properties={"colour": "red"}, event_timestamp=7)
    compact_and_trim(move, partition)
    Admin(move.old.http_url).compact(f"{move.topic}-partition-0")

    move.apply("--final")
    with connect(move.new.url) as client:
        [message] = read(client.create_reader(partition, pulsar.MessageId.earliest, is_read_compacted=True), 1)
        assert (message.data(), message.partition_key(), message.event_timestamp()) == (b"value", "ключ", 7)
        assert message.properties()["colour"] == "red"
        assert message.schema_version().encode() == bytes(8)


def test_compacted_values_outlive_the_ttl(move: Move) -> None:
    with connect(move.old.url) as client:
        send(client.create_producer(move.topic, batching_enabled=False), numbered(3), "abc")
    Admin(move.old.http_url).compact(move.topic)
    change(move.old, "POST", f"{move.path}/messageTTL", 1)
    time.sleep(1)

    move.apply("--final")
    assert compacted_view(move.new, move.topic) == numbered(3)


def test_a_compacted_value_without_a_copy_differs_until_that_is_accepted(move: Move) -> None:
    with connect(move.old.url) as client:
        client.create_producer(move.topic).send(b"local", partition_key="a", disable_replication=True)
    compact_and_trim(move, move.topic)

    for flags in ([], ["--final"]):
        assert "Folio lacks 1 entries that a compacted reader receives" in move.apply(*flags, code=1)
    move.apply("--accept=compacted")
    move.apply("--final")


@pytest.mark.parametrize("is_compacted_first", [True, False])
def test_each_run_compares_the_compacted_values_since_the_last(move: Move, is_compacted_first: bool) -> None:
    def set_key(key: str, is_local: bool = False) -> None:
        with connect(move.old.url) as client:
            consumer = client.subscribe(move.topic, "s")
            producer = client.create_producer(move.topic, batching_enabled=False)
            producer.send(b"value", partition_key=key, disable_replication=is_local)
            consumer.close()
        change(move.old, "POST", topic_path(move.topic, "subscription/s/skip_all"))

    set_key("a")
    if is_compacted_first:
        Admin(move.old.http_url).compact(move.topic)
    move.apply()

    set_key("b", is_local=True)
    set_key("c")
    compact_and_trim(move, move.topic)
    assert "Folio lacks 1 entries that a compacted reader receives" in move.apply("--final", code=1)
    move.apply("--accept=compacted")

    set_key("d")
    assert "compacted reader" not in move.apply()
    set_key("e")
    assert "cannot be compared" not in move.apply("--final")
    assert not get(move.new, topic_path(move.topic, "properties"))


@pytest.mark.parametrize("is_trimmed", [False, True])
def test_a_compacted_deletion_without_a_copy_is_reported(move: Move, is_trimmed: bool) -> None:
    def delete_key(key: str, is_local: bool = False) -> None:
        with connect(move.old.url) as client:
            producer = client.create_producer(move.topic, batching_enabled=False)
            producer.send(b"", partition_key=key, disable_replication=is_local)
        change(move.old, "POST", topic_path(move.topic, "subscription/s/skip_all"))

    with connect(move.old.url) as client:
        client.subscribe(move.topic, "s").close()
        # Folio's compaction keeps a well compressed batch whole, and delivers it with an ack set.
        producer = batching_producer(client, move.topic, 3, compression_type=pulsar.CompressionType.LZ4)
        send(producer, [bytes(1000)] * 3, ["a", "b", "c"])
    Admin(move.old.http_url).compact(move.topic)
    if IS_PULSAR_4:
        # This version fails a reader if the topic ends with a compacted, compressed batch.
        assert "refCnt: 0" in move.apply(code=1)
        with connect(move.old.url) as client:
            client.create_producer(move.topic, batching_enabled=False).send(b"last", partition_key="d")
    move.apply()

    delete_key("b", is_local=True)
    delete_key("a")
    if is_trimmed:
        compact_and_trim(move, move.topic)
    else:
        Admin(move.old.http_url).compact(move.topic)

    difference = 'values for 1 keys that are deleted on Pulsar, such as "b"'
    if IS_PULSAR_4:
        # This version retains the Python client's tombstones, so the command finds that one has no copy.
        view = compacted_view(move.old, move.topic)
        assert view[view.index(b"last") :].count(b"") == 2
        difference = "Folio lacks 1 entries"
    assert difference in move.apply(code=1)
    Admin(move.new.http_url).compact(move.topic)
    assert difference in move.apply("--final", code=1)

    delete_key("b")
    if IS_PULSAR_4:
        Admin(move.old.http_url).compact(move.topic)
    assert "Pulsar and Folio agree." in move.apply("--final")


@pytest.mark.parametrize("keeps_guard", [True, False])
def test_a_key_that_is_deleted_after_a_killed_copy_stays_deleted(move: Move, keeps_guard: bool) -> None:
    values = numbered(5000)
    keys = [value.decode() for value in values]
    with connect(move.old.url) as client:
        send(client.create_producer(move.topic, batching_enabled=False, block_if_queue_full=True), values, keys)
    compact_and_trim(move, move.topic)

    def copies() -> int:
        return int(get(move.new, topic_path(move.topic, "internalStats"))["numberOfEntries"])

    with subprocess.Popen(move.command("--apply"), stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert any("copy the values" in line for line in process.stdout)
        while copies() == 0:
            assert process.poll() is None
        process.kill()
    assert copies() < len(values), "the kill has interrupted the copy"

    with connect(move.old.url) as client:
        send(client.create_producer(move.topic, batching_enabled=False), [b"", b"newer"], keys[:2])
    if keeps_guard:
        Admin(move.old.http_url).compact(move.topic)
    else:
        change(move.old, "DELETE", topic_path(move.topic, "subscription/__folio_migrate"))
        compact_and_trim(move, move.topic)
        assert "Pulsar may have deleted their keys" in move.apply("--final", code=1)
        change(move.new, "DELETE", topic_path(move.topic, "").rstrip("/"))

    assert "Pulsar and Folio agree." in move.apply("--final")
    wait_until(lambda: get(move.new, topic_path(move.topic, "compaction"))["status"] == "SUCCESS", "it is compacted")
    assert sorted(compacted_view(move.new, move.topic)) == sorted([*values[2:], b"last", b"newer"])


def test_consumed_messages_do_not_return_after_the_last_step(move: Move) -> None:
    move.publish(numbered(100))
    move.apply("--final")
    change(move.new, "POST", topic_path(move.topic, "subscription/s/skip_all"))
    change(move.old, "POST", f"{move.path}/replication", ["standalone"])

    assert "could bring back messages" in move.apply(code=1)
    assert get(move.old, f"{move.path}/replication") == ["standalone"]
    assert get(move.new, move.path).get("retention_policies") is None
    assert move.backlog(0) == []


def test_messages_that_took_the_way_back_differ(move: Move, name: str) -> None:
    values = numbered(110)
    move.publish([])
    move.apply("--final")
    clusters = get(move.old, f"{move.path}/replication")
    change(move.new, "PUT", "clusters/standalone", {"serviceUrl": move.old.http_url, "brokerServiceUrl": move.old.url})
    change(move.new, "POST", f"tenants/{name}", {"allowedClusters": clusters})
    change(move.new, "POST", f"{move.path}/replication", clusters)
    with connect(move.new.url) as client:
        send(client.create_producer(move.topic, batching_enabled=False), values[:100])
    move.acknowledge(values[:100], kept=[])
    move.publish(values[100:])

    output = move.apply("--final", code=1)
    assert "100 entries on Folio that have no original on Pulsar" in output
    assert "equal " not in output

    change(move.new, "POST", topic_path(move.topic, "subscription/s/skip/100"))
    move.apply("--final")
    assert move.backlog(10) == values[100:]


@pytest.mark.parametrize("strategy", ["FULL", "ALWAYS_INCOMPATIBLE"])
def test_python_strings_migrate_without_schema_updates(move: Move, strategy: str) -> None:
    with connect(move.old.url) as client:
        client.subscribe(move.topic, "s", schema=StringSchema()).close()
        client.create_producer(move.topic, schema=StringSchema()).send("text")
    change(move.old, "POST", f"{move.path}/isAllowAutoUpdateSchema", False)
    change(move.old, "PUT", f"{move.path}/schemaCompatibilityStrategy", strategy)

    move.apply()
    assert "Pulsar and Folio agree." in move.apply("--final")
    assert get(move.new, f"{move.path}/isAllowAutoUpdateSchema") is False
    assert move.backlog(1) == [b"text"]

    with connect(move.new.url) as client:
        client.create_producer(move.topic, schema=StringSchema()).send("more")
        with pytest.raises(pulsar.IncompatibleSchema):
            client.create_producer(f"{move.topic}-new", schema=StringSchema())
    wait_until(lambda: "refused the schema of a producer" in move.new.log_text(), "the refusal is logged")


def test_names_that_pulsar_decodes_twice_keep_their_schemas(move: Move) -> None:
    names = ["100%", "a+b"]
    with connect(move.old.url) as client:
        for name in names:
            client.create_producer(f"persistent://{move.namespace}/{name}", schema=StringSchema())

    move.apply("--final")
    for name in names:
        assert get(move.new, f"schemas/{move.namespace}/{quote(name)}/schema/0")["data"] == "null"


def test_excluded_and_failed_topics_stay_behind_until_a_later_run(move: Move) -> None:
    excluded = f"{move.topic}-excluded"
    failing = f"{move.topic}-failing"
    change(move.old, "PUT", topic_path(excluded, "partitions"), 2)
    for topic in (move.topic, excluded, failing):
        move.publish(numbered(100), topic)
    change(move.old, "POST", topic_path(failing, "backlogQuota"), {"limitSize": 1000, "policy": "producer_exception"})

    assert "not a partition" in move.apply(f"--exclude={excluded}-partition-0", code=2)
    assert "Errors: 1." in move.apply(f"--exclude={excluded}", code=1)
    assert move.backlog(100) == numbered(100)
    for topic in (f"{excluded}-partition-0", failing):
        assert get(move.old, topic_path(topic, "stats"))["replication"] == {}

    change(move.old, "DELETE", topic_path(failing, "backlogQuota"))
    assert "it is excluded" in move.apply(f"--exclude={excluded}")
    assert move.backlog(100, topic=failing) == numbered(100)
    assert "excluded" not in str(get(move.new, f"persistent/{move.namespace}"))

    move.apply("--final")
    assert sorted(move.backlog(100, topic=excluded)) == numbered(100)


def test_the_final_run_sends_at_most_five_requests_for_each_topic(move: Move) -> None:
    topics = [f"{move.topic}-{index}" for index in range(10)]
    change(move.old, "PUT", topic_path(topics[0], "partitions"), 1)
    for topic in topics:
        move.publish(numbered(10), topic)
    change(move.old, "POST", topic_path(topics[0], "retention"), RETAIN_ALL)
    move.apply()
    assert get(move.new, topic_path(topics[1], "properties")) == {}, "a topic without policies needs no saved state"

    with counting_proxy(move.old.http_port) as proxy:
        output = run(move.command("--apply", "--final", source=proxy.url))

    assert output.count("a backlog of 10") == len(topics)
    counts = Counter("".join(re.findall(r"orders-\d+", request)) for request in proxy.requests)
    assert counts.pop("") <= 25, "the requests that name no topic"
    assert len(counts) == len(topics)
    assert max(counts.values()) <= 5
    assert get(move.new, topic_path(topics[0], "retention")) == RETAIN_ALL


def test_the_final_run_copies_what_has_changed_since_the_previous_run(move: Move) -> None:
    local, shared, removed = (f"{move.topic}-{suffix}" for suffix in ("ключ", "global", "removed"))
    for topic in (move.topic, local, shared, removed):
        move.publish([b"first"], topic)
    change(move.old, "POST", topic_path(removed, "maxProducers"), 3)
    move.apply()

    changes: list[tuple[str, str, object]] = [
        ("POST", topic_path(local, "retention"), RETAIN_ALL),
        ("POST", topic_path(shared, "maxConsumers?isGlobal=true"), 9),
        ("POST", f"{move.path}/messageTTL", 86400),
        ("PUT", topic_path(move.topic, "properties"), {"colour": "red"}),
        ("PUT", topic_path(move.topic, "subscription/s/properties"), {"size": "large"}),
    ]
    for method, path, value in changes:
        change(move.old, method, path, value)
    schema = f"schemas/{move.namespace}/orders/schema"
    change(move.old, "POST", schema, {"type": "INT32", "schema": "", "properties": {}})
    change(move.old, "DELETE", topic_path(removed, "maxProducers"))
    change(move.old, "PUT", topic_path(move.topic, "subscription/later"), {"ledgerId": -1, "entryId": -1})

    assert "only Folio sets maxProducers" in move.apply("--final")
    for _, path, value in changes:
        assert get(move.new, path.partition("?")[0]) == value, path
    assert get(move.new, schema)["type"] == "INT32"
    assert move.backlog(1, "later") == [b"first"]


def test_a_copy_that_would_exceed_pulsars_quota_is_refused(move: Move) -> None:
    move.publish(numbered(100))
    move.acknowledge(numbered(100), kept=[])
    change(move.old, "POST", f"{move.path}/backlogQuota", {"limitSize": 1000, "policy": "consumer_backlog_eviction"})

    assert "its backlog quota is 1000" in move.apply(code=1)
    assert get(move.old, f"{move.path}/replication") == ["standalone"]


def test_a_quota_that_folio_would_refuse_fails_the_plan(move: Move) -> None:
    age_quota = {"limitTime": 7200, "policy": "producer_exception"}
    change(move.old, "POST", f"{move.path}/backlogQuota?backlogQuotaType=message_age", age_quota)
    change(move.old, "POST", f"{move.path}/retention", {"retentionTimeInMinutes": 60, "retentionSizeInMB": -1})
    assert "must be less than the retention time" in run(move.command(), code=1)

    change(move.old, "POST", f"{move.path}/retention", {"retentionTimeInMinutes": 121, "retentionSizeInMB": -1})
    run(move.command())
    move.apply("--final")


def test_a_policy_without_effect_on_a_non_persistent_topic_is_left_out(move: Move) -> None:
    topic = f"non-persistent/{move.namespace}/ticks"
    change(move.old, "PUT", f"{topic}/partitions", 1)
    change(move.old, "POST", f"{topic}/maxUnackedMessagesOnConsumer", 10)

    assert "it can be enabled only on persistent topics" in run(move.command())
    move.apply("--final")


def test_a_list_of_clusters_that_pulsar_would_refuse_fails_the_plan(move: Move, name: str) -> None:
    change(move.old, "PUT", f"clusters/{name}", {"serviceUrl": move.new.http_url, "brokerServiceUrl": move.new.url})
    change(move.old, "POST", f"tenants/{name}", {"allowedClusters": ["standalone", name]})
    change(move.old, "DELETE", f"clusters/{name}")
    assert f"Pulsar has no cluster {name}" in run(move.command(), code=1)

    tenant = json.dumps({"allowedClusters": ["standalone", name]})
    assert Admin(move.old.http_url).request("POST", f"tenants/{name}", tenant).status == 412


def test_copying_compacted_values_needs_two_more_subscriptions(move: Move) -> None:
    with connect(move.old.url) as client:
        client.create_producer(move.topic).send(b"first", partition_key="first")
    compact_and_trim(move, move.topic)
    change(move.old, "POST", f"{move.path}/maxSubscriptionsPerTopic", 2)
    assert "from 2 to 3" in run(move.command(), code=1)

    change(move.old, "POST", f"{move.path}/maxSubscriptionsPerTopic", 3)
    run(move.command())
    move.apply("--final")
    assert compacted_view(move.new, move.topic) == [b"first", b"last"]


def test_compressed_chunks_without_a_copy_are_explained(move: Move) -> None:
    move.publish([])
    with connect(move.old.url) as client:
        options = {"chunking_enabled": True, "batching_enabled": False, "compression_type": pulsar.CompressionType.LZ4}
        client.create_producer(move.topic, **options).send(os.urandom(6 << 20), disable_replication=True)

    assert "the producer has disabled" in move.apply("--timeout=10", code=1)


def test_folio_with_tls_and_authorization(move: Move, name: str, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    authority.issue("localhost")
    authority.issue("root")
    token = authority.token("root")
    (tmp_path / "token").write_text(token)
    (tmp_path / "client.conf").write_text(
        "authPlugin=org.apache.pulsar.client.impl.auth.AuthenticationTls\n"
        f"authParams=tlsCertFile:{authority.pem('root')},tlsKeyFile:{authority.key('root')}\n"
    )
    move.publish([b"first", b"second"])
    move.acknowledge([b"first", b"second"], kept=[b"second"])

    with TlsServer(authority, tmp_path, clusterName=name, maxMessageSize=MAX_MESSAGE_SIZE).running() as secure:
        command = move.command(f"--to-trust-file={authority.pem('ca')}", to=f"https://localhost:{secure.https_port}")
        assert "with 401" in run(command, code=2)

        (tmp_path / "wrong").write_text(token[:-8])
        wrong = [f"--to-config={tmp_path / 'client.conf'}", f"--replicator-token-file={tmp_path / 'wrong'}"]
        assert "it refuses the token" in run([*command, "--apply", *wrong], code=2)

        replicator = [f"--replicator-token-file={tmp_path / 'token'}", f"--replicator-trust-path={authority.pem('ca')}"]
        output = run([*command, "--apply", f"--to-config={tmp_path / 'client.conf'}", *replicator])
        assert "pulsar+ssl://" in output
        assert token not in output
        with authority.connect(secure.tls_port, "root", "token") as client:
            assert payloads(receive(client.subscribe(move.topic, "s"), 1)) == [b"second"]
