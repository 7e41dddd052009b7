"""`folio failback` to Apache Pulsar. Run these tests with `ci/migration`, which starts both servers."""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pulsar
import pytest
from pulsar.schema import StringSchema

from support.admin import Admin, Response, topic_path
from support.certificates import Authority, TlsServer
from support.messages import (
    EARLIEST,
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
from support.replicated import FREQUENCY, PULSAR, Site, consume
from support.server import Server, is_listening

pytestmark = pytest.mark.timeout(300)

PULSAR_SCRIPT = Path(__file__).parents[3] / "ci" / "pulsar"
LOST = "Pulsar has acknowledged or deleted messages"


def run(*command: str | Path, code: int = 0) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    output = result.stdout + result.stderr
    print(output)
    assert result.returncode == code
    return output


def change(server: Server, method: str, path: str, body: object = None) -> None:
    response = Admin(server.http_url).request(method, path, None if body is None else json.dumps(body))
    assert response.status in (200, 204), response


@dataclass(frozen=True)
class Move:
    """A topic with the subscription `s`, in a namespace that moves from Pulsar to Folio and back."""

    old: Server
    new: Server
    namespace: str
    name: str = "orders"

    @property
    def topic(self) -> str:
        return f"persistent://{self.namespace}/{self.name}"

    def route(self, route: str) -> str:
        return topic_path(self.topic, route)

    def folio(self, *arguments: str, code: int = 0) -> str:
        return run(os.environ["FOLIO_BIN"], *arguments, "--namespace", self.namespace, code=code)

    def migrate(self) -> None:
        for flags in (["--apply"], ["--apply", "--final"]):
            self.folio("migrate", "--from", self.old.http_url, "--to", self.new.http_url, *flags)

    def failback(self, arguments: str, code: int = 0) -> str:
        sides = ["--folio", self.new.http_url, "--pulsar", self.old.http_url]
        return self.folio("failback", *arguments.split(), *sides, code=code)

    def move_in(self, backlog: Sequence[bytes] = ()) -> None:
        self.publish(self.old, backlog)
        self.migrate()
        self.failback("prepare --apply")

    def publish(self, server: Server, values: Sequence[bytes]) -> None:
        with connect(server.url) as client:
            client.subscribe(self.topic, "s", initial_position=EARLIEST).close()
            send(client.create_producer(self.topic, batching_enabled=False), values)

    def consume(self, server: Server, values: Sequence[bytes]) -> None:
        with connect(server.url) as client:
            consumer = client.subscribe(self.topic, "s")
            consume(consumer, values)
            consumer.close()

    def pulsar_backlog(self) -> list[bytes] | None:
        with connect(self.old.url) as client:
            return Site(self.old, client, self.topic).backlog()


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    # This retains nothing, because the default size is 0.
    settings = ["--set", "defaultRetentionTimeInMinutes=60", *FREQUENCY]
    server = Server(["bash", PULSAR_SCRIPT, "serve", "--no-sync", *settings], tmp_path_factory.mktemp("pulsar"))
    try:
        server.ensure_running()
        yield server
    finally:
        server.kill()


@pytest.fixture
def move(old: Server, tmp_path: Path) -> Iterator[Move]:
    tenant = f"t{os.urandom(4).hex()}"
    change(old, "PUT", f"tenants/{tenant}", {"allowedClusters": [PULSAR]})
    change(old, "PUT", f"namespaces/{tenant}/eu", {"replication_clusters": [PULSAR]})

    settings = [f"--set=clusterName=folio-{tenant}", "--set=maxMessageSize=5246976", *FREQUENCY]
    # Retention spares the ledgers of a reopened topic for this long.
    settings.append("--set=retentionCheckIntervalInSeconds=1")
    new = Server([os.environ["FOLIO_BIN"], "serve", *settings], tmp_path)
    try:
        new.ensure_running()
        yield Move(old, new, f"{tenant}/eu")
    finally:
        new.kill()


def test_consumers_resume_on_pulsar_where_they_have_left_folio(move: Move) -> None:
    values = numbered(20)
    move.publish(move.old, values[:10])
    move.consume(move.old, values[:3])
    move.migrate()

    assert "set a retention of 1440 minutes" in move.failback("prepare")
    assert "it is not replicated" in move.failback("check", code=1)
    move.failback("prepare --apply")
    assert "Changes: 0." in move.failback("prepare --apply")
    move.failback("check")

    with connect(move.new.url) as client:
        send(batching_producer(client, move.topic, 5), values[10:])
        assert "connected to Folio" in move.failback("check", code=1)
    move.consume(move.new, values[3:6])
    move.failback("check")
    assert move.pulsar_backlog() == values[6:]

    move.consume(move.new, values[6:])
    move.failback("check")
    assert move.pulsar_backlog() == []

    with connect(move.old.url) as client:
        producer = client.create_producer(move.topic)
        assert "already connected to Pulsar" in move.failback("check", code=1)
        producer.close()

    move.new.stop(signal.SIGTERM)
    assert "replication failed" not in move.new.log_text()


def test_a_skip_in_one_partition_is_shown_and_fails_the_check(move: Move) -> None:
    change(move.old, "PUT", move.route("partitions"), 2)
    move.move_in()
    part = replace(move, name="orders-partition-1")
    part.publish(move.new, [b"skipped", b"later"])
    change(move.new, "POST", part.route("subscription/s/skip/1"))
    part.consume(move.new, [b"later"])

    def reasons() -> list[str]:
        stats: Any = Admin(move.new.http_url).get(move.route("partitioned-stats"))
        return [reason["code"] for reason in stats["subscriptions"]["s"]["stallReasons"]]

    wait_until(lambda: reasons() == ["positionHeld"], "the hold is shown")
    printed = run("bash", PULSAR_SCRIPT, "admin", move.new.http_url, "topics", "partitioned-stats", move.topic)
    assert '"isReplicated" : true' in printed

    assert 'orders-partition-1 "s": it is held' in move.failback("check", code=1)
    assert "it is held" in move.failback("prepare --apply", code=1)
    assert part.pulsar_backlog() == [b"skipped", b"later"]

    move.failback("prepare --apply --release-holds")
    move.failback("check")
    assert part.pulsar_backlog() == []


def test_a_late_preparation_protects_what_folio_has_passed_or_not_copied(move: Move) -> None:
    move.publish(move.old, [b"skipped"])
    move.migrate()
    change(move.new, "POST", move.route("subscription/s/skip/1"))
    move.publish(move.new, [b"early"])
    assert "it may be held" in move.failback("prepare", code=1)
    assert "it is held" in move.failback("prepare --apply", code=1)

    move.consume(move.old, [b"skipped"])
    assert "protects no message" in move.failback("prepare --apply")
    assert "from before the replication began" in move.failback("check", code=1)

    move.consume(move.new, [b"early"])
    move.failback("check")


def test_a_repetition_includes_new_topics_and_subscriptions(move: Move) -> None:
    move.move_in()
    added = replace(move, name="added")
    change(move.new, "PUT", added.route("partitions"), 2)
    added.publish(move.new, [b"new"])
    with connect(move.new.url) as client:
        client.subscribe(move.topic, "a b+c%2F").close()
    change(move.new, "POST", move.route("replication"), [f"folio-{move.namespace.split('/')[0]}"])

    output = move.failback("check --wait 2", code=1)
    assert "it is not a replicated subscription" in output
    assert "orders: it is not replicated" in output

    move.failback("prepare --apply")
    move.failback("check")
    with connect(move.old.url) as client:
        consume(client.subscribe(added.topic, "s"), [b"new"])

    change(move.old, "POST", added.route("partitions?updateLocalTopicOnly=true"), 3)
    assert "2 partitions on Folio, but 3 on Pulsar" in move.failback("check", code=1)


@pytest.mark.parametrize("index", [0, 1, 2], ids=["original", "first-copy", "later-copy"])
def test_a_message_that_only_pulsar_has_acknowledged_is_unsafe(move: Move, index: int) -> None:
    move.move_in([b"original"])
    move.publish(move.new, numbered(3))
    move.failback("check")

    with connect(move.old.url) as client:
        consumer = client.subscribe(move.topic, "s")
        consumer.acknowledge(receive(consumer, 4)[index])
        consumer.close()

    # This adds markers, so that Pulsar's backlog is not the shorter one.
    move.publish(move.new, [b"more"])
    assert LOST in move.failback("check", code=1)


def test_a_seek_backwards_on_folio_is_unsafe(move: Move) -> None:
    move.move_in()
    move.publish(move.new, [b"replayed"])
    move.consume(move.new, [b"replayed"])
    move.failback("check")

    change(move.new, "POST", move.route("subscription/s/resetcursor/1"))
    assert LOST in move.failback("check", code=1)


def test_withheld_and_retained_messages_must_be_accepted(move: Move) -> None:
    move.publish(move.old, [])
    move.migrate()
    with connect(move.new.url) as client:
        client.create_producer(f"{move.topic}-for-readers").send(b"early")
        move.failback("prepare --apply")
        client.create_producer(move.topic, batching_enabled=False).send(b"local", disable_replication=True)

    assert "--accept withheld" in move.failback("check --accept retained", code=1)
    assert "--accept retained" in move.failback("check --accept withheld", code=1)
    move.failback("check --accept retained --accept withheld")


@pytest.mark.parametrize("is_trimmed", [False, True])
def test_a_compacted_value_that_pulsar_lacks_is_unsafe(move: Move, is_trimmed: bool) -> None:
    move.publish(move.old, [])
    Admin(move.old.http_url).compact(move.topic)
    move.migrate()

    def set_key(key: str) -> None:
        with connect(move.new.url) as client:
            client.create_producer(move.topic).send(b"value", partition_key=key)
        move.consume(move.new, [b"value"])
        Admin(move.new.http_url).compact(move.topic)

    def has_trimmed() -> bool:
        change(move.new, "POST", move.route("trim"))
        stats: Any = Admin(move.new.http_url).get(move.route("internalStats"))
        return bool(stats["numberOfEntries"] <= 1)

    set_key("early")
    if is_trimmed:
        change(move.new, "PUT", move.route("unload"))
    move.failback("prepare --apply")
    set_key("late")
    if is_trimmed:
        change(move.new, "POST", move.route("retention"), {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0})
        wait_until(has_trimmed, "the log lacks the early value")

    accept = "--accept compacted" if is_trimmed else "--accept retained"
    assert accept in move.failback("check", code=1)
    move.failback(f"check {accept}")


def test_compactions_and_deletions_that_only_folio_has_are_reported(move: Move) -> None:
    move.move_in()
    with connect(move.new.url) as client:
        client.create_producer(move.topic).send(b"value", partition_key="key")
    Admin(move.new.http_url).compact(move.topic)
    assert "it is compacted only on Folio" in move.failback("check", code=1)

    Admin(move.old.http_url).compact(move.topic)
    assert "Warnings: 0." in move.failback("check")

    # Pulsar's replicator would create the topic again.
    change(move.new, "POST", f"namespaces/{move.namespace}/autoTopicCreation", {"allowAutoTopicCreation": False})
    change(move.old, "POST", f"namespaces/{move.namespace}/replication", [PULSAR])
    change(move.new, "DELETE", move.route("").rstrip("/") + "?force=true")
    assert "only Pulsar has this topic" in move.failback("check")


def test_a_backlog_may_span_ledgers_of_pulsar(move: Move) -> None:
    move.move_in([b"original"])
    for producer_name in ("plain", "имя с пробелом"):
        with connect(move.new.url) as client:
            send(batching_producer(client, move.topic, 5), numbered(10))
            producer = client.create_producer(move.topic, producer_name, batching_enabled=False, chunking_enabled=True)
            producer.send(bytes(6 << 20))
        move.failback("check")

        change(move.old, "PUT", move.route("unload"))
        move.failback("check")


def test_a_repetition_keeps_the_hold_of_a_restore(move: Move, tmp_path: Path) -> None:
    move.move_in()
    run(os.environ["FOLIO_BIN"], "backup", tmp_path / "backup", "--url", move.new.http_url)
    move.publish(move.new, [b"lost"])
    move.failback("check")

    move.new.kill()
    shutil.rmtree(tmp_path / "data")
    shutil.copytree(tmp_path / "backup" / "data", tmp_path / "data")
    move.new.ensure_running()
    run(os.environ["FOLIO_BIN"], "admin", "--admin-url", move.new.http_url, "brokers", "resume-replication")

    assert "restored from a backup" in move.failback("prepare --apply", code=1)
    assert "restored from a backup" in move.failback("check", code=1)
    assert move.pulsar_backlog() == [b"lost"]


def test_a_terminated_topic_is_compared_and_not_retried(move: Move) -> None:
    move.publish(move.old, [b"last"])
    change(move.old, "POST", move.route("terminate"))
    move.migrate()
    assert "it is terminated" in move.failback("prepare --apply")
    move.failback("check")

    move.consume(move.new, [b"last"])
    assert "a terminated topic sends no positions" in move.failback("check", code=1)
    move.failback("check --accept repeats")

    wait_until(lambda: "replication stopped" in move.new.log_text(), "the replicator has stopped")
    assert "replication failed" not in move.new.log_text()


def test_a_default_size_of_0_is_no_retention(move: Move) -> None:
    move.move_in()
    added = replace(move, name="added")
    values = numbered(20)
    with connect(move.new.url) as client:
        site = Site(move.new, client, added.topic)
        for half in (values[:10], values[10:]):
            site.publish(half)
            change(move.old, "PUT", added.route("unload"))
    change(move.old, "POST", added.route("trim"))

    with connect(move.old.url) as client:
        assert read_available(client.create_reader(added.topic, pulsar.MessageId.earliest)) == values


def test_a_retention_that_pulsar_would_refuse_fails_the_plan(move: Move) -> None:
    move.migrate()
    path = f"namespaces/{move.namespace}"
    quota = {"limitSize": 1 << 30, "limitTime": 2 * 86_400, "policy": "producer_exception"}
    change(move.old, "POST", f"{path}/backlogQuota", quota)

    for flags in ("", "--retention-minutes 2880", "--retention-minutes 35791395", "--apply"):
        assert "--retention-minutes with 2881 to 35791394" in move.failback(f"prepare {flags}", code=1)
    assert PULSAR not in str(Admin(move.new.http_url).get("clusters"))

    for minutes in (2880, 35_791_395):
        body = json.dumps({"retentionTimeInMinutes": minutes, "retentionSizeInMB": -1})
        assert Admin(move.old.http_url).request("POST", f"{path}/retention", body).status == 412

    move.failback("prepare --retention-minutes 2881 --apply")
    retention = Admin(move.old.http_url).get(f"{path}/retention")
    assert retention == {"retentionTimeInMinutes": 2881, "retentionSizeInMB": -1}


def test_too_many_partitions_for_pulsar_fail_the_plan(move: Move) -> None:
    move.migrate()
    change(move.new, "PUT", move.route("partitions"), 3)

    def set_limit(limit: int) -> None:
        name = "maxNumPartitionsPerPartitionedTopic"
        change(move.old, "POST", f"brokers/configuration/{name}/{limit}")

        def is_applied() -> bool:
            settings: Any = Admin(move.old.http_url).get("brokers/configuration/runtime")
            return int(settings[name]) == limit

        wait_until(is_applied, "Pulsar has the limit")

    try:
        set_limit(2)
        assert "`maxNumPartitionsPerPartitionedTopic` is 2" in move.failback("prepare", code=1)
        assert Admin(move.old.http_url).request("PUT", move.route("partitions"), "3").status == 406

        set_limit(3)
        move.failback("prepare --apply")
    finally:
        set_limit(0)


@dataclass(frozen=True)
class Obstacle:
    """A POST to Pulsar, what the plan says about it, and what `check` says once Folio has run into it."""

    route: str
    value: object
    finding: str
    symptom: str


UNANSWERED = "does not answer snapshot requests"
FULL_QUOTA = {"limitSize": 1, "policy": "producer_exception"}
OBSTACLES = {
    "topics": Obstacle("{namespace}/maxTopicsPerNamespace", 1, "`maxTopicsPerNamespace` is 1", "number of topics"),
    "subscriptions": Obstacle(
        "{namespace}/maxSubscriptionsPerTopic", 1, "`maxSubscriptionsPerTopic` is 1", "does not have this subscription"
    ),
    "encryption": Obstacle("{namespace}/encryptionRequired", True, "it requires encryption", UNANSWERED),
    "quota": Obstacle("{namespace}/backlogQuota", FULL_QUOTA, "backlog quota of 1 bytes", "backlog quota exceeded"),
    "clusters": Obstacle("{topic}/replication", [PULSAR], "own list of clusters there lacks", UNANSWERED),
    "terminated": Obstacle("{topic}/terminate", None, "it is terminated only on Pulsar", "already terminated"),
}


@pytest.mark.parametrize("obstacle", OBSTACLES.values(), ids=OBSTACLES.keys())
def test_a_policy_that_blocks_the_way_back_fails_the_plan(move: Move, obstacle: Obstacle) -> None:
    move.publish(move.old, [b"backlog"])
    move.migrate()
    replace(move, name="added").publish(move.new, [])
    with connect(move.new.url) as client:
        client.subscribe(move.topic, "added").close()
    move.failback("prepare")

    path = obstacle.route.format(namespace=f"namespaces/{move.namespace}", topic=move.route("").rstrip("/"))
    change(move.old, "POST", path, obstacle.value)
    assert obstacle.finding in move.failback("prepare", code=1)
    assert obstacle.finding in move.failback("prepare --apply --wait 1", code=1)

    move.publish(move.new, [b"later"])
    wait_until(lambda: obstacle.symptom in move.failback("check --wait 1", code=1), "the plan has proved right")


def test_policies_that_can_cost_copies_later_are_warnings(move: Move) -> None:
    move.publish(move.old, [])
    move.migrate()
    change(move.old, "POST", move.route("retention"), {"retentionTimeInMinutes": 0, "retentionSizeInMB": 0})
    change(move.old, "POST", move.route("maxMessageSize"), 1000)
    change(move.old, "POST", f"namespaces/{move.namespace}/subscriptionExpirationTime", 30)

    output = move.failback("prepare --apply")
    assert "its own retention on Pulsar is 0" in output
    assert "`maxMessageSize` of 1000" in output
    assert "has not moved for 30 minutes" in output


def test_policies_that_spare_a_replicator_do_not_block_the_way_back(move: Move) -> None:
    with connect(move.old.url) as client:
        client.subscribe(move.topic, "s", schema=StringSchema()).close()
    policies: dict[str, object] = {
        "autoSubscriptionCreation": {"allowAutoSubscriptionCreation": False},
        "autoTopicCreation": {"allowAutoTopicCreation": False},
        "deduplication": True,
        "isAllowAutoUpdateSchema": False,
        "maxProducersPerTopic": 1,
        "schemaValidationEnforced": True,
    }
    move.migrate()
    for route, value in policies.items():
        change(move.old, "POST", f"namespaces/{move.namespace}/{route}", value)
    replace(move, name="added").publish(move.new, [])

    move.failback("prepare")
    move.failback("prepare --apply")
    with connect(move.new.url) as client:
        client.create_producer(move.topic, schema=StringSchema()).send("typed")
    move.failback("check")


@pytest.mark.parametrize("is_chunked", [True, False], ids=["compressed-chunks", "large-properties"])
def test_an_entry_that_the_admin_api_cannot_return_is_compared(move: Move, is_chunked: bool) -> None:
    value = os.urandom(6 << 20 if is_chunked else 10)
    properties = {} if is_chunked else {"trace": "x" * 100_000}
    move.move_in()
    with connect(move.new.url) as client:
        producer = client.create_producer(
            move.topic, chunking_enabled=is_chunked, batching_enabled=False, compression_type=pulsar.CompressionType.LZ4
        )
        producer.send(value, properties)
    move.failback("check --timeout 10")

    unreachable = f"--pulsar-service-url {move.old.url.replace('pulsar:', 'pulsar+ssl:')}"
    assert "see --pulsar-service-url" in move.failback(f"check --timeout 3 {unreachable}", code=1)

    move.consume(move.old, [value])
    assert LOST in move.failback("check --timeout 10", code=1)


class SecurePulsar(TlsServer):
    """Pulsar with TLS and tokens. It refuses a request that does not name its authentication method."""

    def __init__(self, authority: Authority, folder: Path) -> None:
        self.authority = authority
        self.headers = {**authority.bearer("root"), "X-Pulsar-Auth-Method-Name": "token"}
        super().__init__(
            authority,
            folder,
            strictAuthMethod="true",
            brokerClientAuthenticationPlugin="org.apache.pulsar.client.impl.auth.AuthenticationToken",
            brokerClientAuthenticationParameters=f"token:{authority.token('root')}",
        )

    def command(self) -> list[str | Path]:
        return ["bash", PULSAR_SCRIPT, "serve", "--no-sync"]

    def request(self, method: str, path: str) -> Response:
        return self.authority.request(self.https_port, method, f"/admin/v2/{path}", headers=self.headers)

    def is_ready(self) -> bool:
        return is_listening(self.https_port) and self.request("GET", "namespaces/public/default").status == 200


def create_credentials(folder: Path) -> Authority:
    """Creates the certificate of a server, and the file `token` for its superuser."""
    folder.mkdir()
    authority = Authority(folder)
    authority.issue("localhost")
    (folder / "token").write_text(authority.token("root") + "\n")
    return authority


def test_a_compacted_topic_moves_in_and_back_with_tls_and_tokens(tmp_path: Path) -> None:
    topic = "persistent://public/default/orders"
    # Neither side accepts the other's token or certificate.
    of_old = create_credentials(tmp_path / "pulsar")
    of_new = create_credentials(tmp_path / "folio")
    old = SecurePulsar(of_old, of_old.folder)
    new = TlsServer(of_new, of_new.folder, clusterName="folio", maxMessageSize=5246976)

    def folio(command: str, *flags: str, code: int = 0) -> str:
        names = ("--from", "--to") if command.startswith("migrate") else ("--pulsar", "--folio")
        arguments = [*command.split(), "--namespace=public/default", *flags]
        for name, server, authority in zip(names, (old, new), (of_old, of_new), strict=True):
            arguments.append(f"{name}=https://localhost:{server.https_port}")
            arguments.append(f"{name}-token-file={authority.folder / 'token'}")
            arguments.append(f"{name}-trust-file={authority.pem('ca')}")

        output = run(os.environ["FOLIO_BIN"], *arguments, code=code)
        assert "eyJ" not in output, "every token starts with these characters"
        return output

    def replicator(authority: Authority) -> list[str]:
        token = authority.folder / "token"
        return [f"--replicator-token-file={token}", f"--replicator-trust-path={authority.pem('ca')}"]

    def is_trimmed() -> bool:
        old.request("POST", topic_path(topic, "trim"))
        stats: Any = old.request("GET", topic_path(topic, "internalStats")).json()
        return bool(stats["numberOfEntries"] <= 1)

    with old.running(), new.running():
        for key in "ab":
            with of_old.connect(old.tls_port, "root", "token") as client:
                client.create_producer(topic).send(key.encode(), partition_key=key)
            old.request("PUT", topic_path(topic, "compaction"))
            wait_until(lambda: "SUCCESS" in old.request("GET", topic_path(topic, "compaction")).body, "it is compacted")
            old.request("PUT", topic_path(topic, "unload"))
        wait_until(is_trimmed, "only the compacted ledger has the first value")

        folio("migrate --apply --final", *replicator(of_new))
        with of_new.connect(new.tls_port, "root", "token") as client:
            reader = client.create_reader(topic, pulsar.MessageId.earliest, is_read_compacted=True)
            assert payloads(read(reader, 2)) == [b"a", b"b"]
            client.subscribe(topic, "s").close()

        assert "it refuses the token" in folio("failback prepare --apply", *replicator(of_new), code=2)
        assert "pulsar+ssl://" in folio("failback prepare --apply", *replicator(of_old))
        with of_new.connect(new.tls_port, "root", "token") as client:
            client.create_producer(topic).send(b"c", partition_key="c")
            consumer = client.subscribe(topic, "s")
            consume(consumer, [b"c"])
            consumer.close()

        folio("failback check --accept retained")
        with of_old.connect(old.tls_port, "root", "token") as client:
            client.create_producer(topic).send(b"d", partition_key="d")
            consume(client.subscribe(topic, "s", initial_position=EARLIEST), [b"d"])
            reader = client.create_reader(topic, pulsar.MessageId.earliest, is_read_compacted=True)
            assert payloads(read(reader, 4)) == [b"a", b"b", b"c", b"d"]
