"""Replication from Folio to Apache Pulsar. Run these tests with `ci/migration`.

Pulsar requires authorization. The tests are anonymous superusers, and Folio's role administers the tenant `shop`.
"""

import json
import os
import shutil
import signal
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

import pulsar
import pytest
from pulsar.schema import Integer, JsonSchema, Record, String

from support.admin import Admin, topic_path
from support.certificates import Authority
from support.forwarder import Forwarder, forward
from support.issuer import openssl
from support.messages import (
    DEADLINE_MS,
    EARLIEST,
    SHARED,
    assert_no_message,
    batching_producer,
    connect,
    numbered,
    payloads,
    receive,
    send,
    wait_until,
)
from support.server import Process, Server, free_ports, is_listening

pytestmark = pytest.mark.timeout(400)

PULSAR = Path(__file__).parents[3] / "ci" / "pulsar"
CLUSTERS = ["standalone", "folio"]
# With 4 KiB more than Pulsar's limit, the full-size chunks of each side fit into the other.
FOLIO_SETTINGS = ["--set=clusterName=folio", f"--set=maxMessageSize={(5 << 20) + 4096}"]


def change(server: Server, method: str, path: str, body: object = None) -> None:
    response = Admin(server.http_url).request(method, path, None if body is None else json.dumps(body))
    assert response.status in (200, 204), response


def read(server: Server, path: str) -> Any:
    return Admin(server.http_url).get(path)


@dataclass(frozen=True)
class Pair:
    """A namespace that Folio replicates to Pulsar, where it has deduplication."""

    namespace: str
    folio: Server
    remote: Server
    # Folio reaches Pulsar's binary protocol through this forwarder.
    forwarder: Forwarder
    token: str

    @property
    def topic(self) -> str:
        return f"persistent://{self.namespace}/orders"

    def register(self, method: str = "POST", **fields: str) -> None:
        """Stores Pulsar's address in Folio. Changing a field reconnects the streams."""
        urls = {"serviceUrl": self.remote.http_url, "brokerServiceUrl": self.forwarder.url}
        change(self.folio, method, "clusters/standalone", {**urls, "authenticationParameters": self.token, **fields})

    def start_empty_folio(self) -> None:
        self.folio.ensure_running()
        self.register("PUT")
        change(self.folio, "PUT", "tenants/shop", {"allowedClusters": CLUSTERS})
        change(self.folio, "PUT", f"namespaces/{self.namespace}", {"replication_clusters": CLUSTERS})

    def set_policy(self, route: str, value: object, method: str = "POST") -> None:
        change(self.remote, method, f"namespaces/{self.namespace}/{route}", value)

    def publish(self, values: list[bytes], **options: Any) -> None:
        with connect(self.folio.url) as client:
            send(client.create_producer(self.topic, batching_enabled=False, **options), values)

    def status(self) -> Any:
        return read(self.folio, topic_path(self.topic, "stats"))["replication"]["standalone"]

    def wait_until_replicated(self) -> None:
        wait_until(lambda: self.status()["replicationBacklog"] == 0, "Folio has all receipts")

    def wait_for_error(self, text: str) -> None:
        wait_until(lambda: text in (self.status().get("lastError") or ""), f"Folio reports {text!r}")

    def stored_entries(self) -> int:
        return int(read(self.remote, topic_path(self.topic, "internalStats"))["numberOfEntries"])

    def copies(self, count: int, **options: Any) -> list[pulsar.Message]:
        """Returns all messages in Pulsar, of which there must be `count`."""
        with connect(self.remote.url) as client:
            consumer = client.subscribe(self.topic, "s", initial_position=EARLIEST, **options)
            messages = receive(consumer, count)
            assert_no_message(consumer)
            return messages


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


def authentication(authority: Authority, role: str) -> list[str]:
    """Returns the settings of a broker or proxy that accepts tokens, and logs in as `role`."""
    return [
        "authenticationEnabled=true",
        "authenticationProviders=org.apache.pulsar.broker.authentication.AuthenticationProviderToken",
        f"tokenSecretKey={authority.secret.as_uri()}",
        "brokerClientAuthenticationPlugin=org.apache.pulsar.client.impl.auth.AuthenticationToken",
        f"brokerClientAuthenticationParameters=token:{authority.token(role)}",
    ]


@pytest.fixture(scope="module")
def destination(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    settings = [
        *authentication(authority, "root"),
        "authorizationEnabled=true",
        "anonymousUserRole=root",
        "superUserRoles=root,proxy",
        "proxyRoles=proxy",
        "allowAutoTopicCreation=false",
        "defaultRetentionTimeInMinutes=-1",
        "defaultRetentionSizeInMB=-1",
    ]
    flags = [flag for setting in settings for flag in ("--set", setting)]
    server = Server(["bash", PULSAR, "serve", *flags], tmp_path_factory.mktemp("pulsar"))
    try:
        server.ensure_running()
        change(server, "PUT", "tenants/shop", {"allowedClusters": ["standalone"], "adminRoles": ["folio"]})
        yield server
    finally:
        server.stop(signal.SIGKILL)


@pytest.fixture
def folio_flags() -> list[str]:
    """Further flags for Folio, which a test overrides with a parameter of this name."""
    return []


@pytest.fixture
def pair(
    destination: Server, authority: Authority, name: str, tmp_path: Path, folio_flags: list[str]
) -> Iterator[Pair]:
    destination.ensure_running()
    policies = {"replication_clusters": ["standalone"], "deduplicationEnabled": True}
    change(destination, "PUT", f"namespaces/shop/{name}", policies)

    folio = Server([os.environ["FOLIO_BIN"], "serve", *FOLIO_SETTINGS, *folio_flags], tmp_path)
    with forward(destination.url) as forwarder:
        try:
            pair = Pair(f"shop/{name}", folio, destination, forwarder, authority.token("folio"))
            pair.start_empty_folio()
            yield pair
        finally:
            folio.stop(signal.SIGKILL)
            print(folio.log_text()[-3000:])


def test_batched_chunked_delayed_local_and_republished_messages(pair: Pair) -> None:
    large = os.urandom(12 << 20)
    properties = {"colour": "red", "__MSG_PROP_REPL_SOURCE_POSITION": "1:1"}
    with connect(pair.folio.url) as client:
        send(batching_producer(client, pair.topic, 10, compression_type=pulsar.CompressionType.LZ4), numbered(900))
        producer = client.create_producer(pair.topic, chunking_enabled=True, batching_enabled=False)
        producer.send(b"local", disable_replication=True)
        producer.send(b"tomorrow", deliver_after=timedelta(days=1))
        producer.send(large)
        producer.send(b"last", properties=properties, partition_key="key", event_timestamp=7)
    pair.wait_until_replicated()

    messages = pair.copies(902, consumer_type=SHARED)
    assert payloads(messages) == [*numbered(900), large, b"last"]
    last = messages[-1]
    assert (last.properties()["colour"], last.partition_key(), last.event_timestamp()) == ("red", "key", 7)
    assert pair.stored_entries() == 90 + 1 + 3 + 1


def check_partitions(pair: Pair) -> None:
    path = topic_path(pair.topic, "partitions")
    change(pair.folio, "PUT", path, 2)
    wait_until(lambda: Admin(pair.remote.http_url).request("GET", path).status == 200, "Pulsar has the topic")
    assert read(pair.remote, path)["partitions"] == 2

    change(pair.folio, "POST", path, 4)
    pair.publish(numbered(40))
    stats = topic_path(pair.topic, "partitioned-stats")
    wait_until(lambda: read(pair.folio, stats)["replication"]["standalone"]["replicationBacklog"] == 0, "all is sent")
    assert read(pair.remote, path)["partitions"] == 4
    assert sorted(payloads(pair.copies(40))) == numbered(40)


def test_folio_creates_and_grows_a_partitioned_topic(pair: Pair) -> None:
    check_partitions(pair)


def test_through_pulsars_proxy(pair: Pair, authority: Authority, tmp_path: Path) -> None:
    port, http_port = free_ports()
    settings = [
        *authentication(authority, "proxy"),
        "forwardAuthorizationCredentials=true",
        "clusterName=standalone",
        "bindAddress=127.0.0.1",
        "advertisedAddress=127.0.0.1",
        "httpNumThreads=16",
        f"servicePort={port}",
        f"webServicePort={http_port}",
        f"brokerServiceURL={pair.remote.url}",
        f"brokerWebServiceURL={pair.remote.http_url}",
        f"brokerProxyAllowedTargetPorts={pair.remote.port}",
    ]
    config = tmp_path / "proxy.conf"
    config.write_text("\n".join(settings))

    proxy = Process(tmp_path / "proxy.log")
    try:
        proxy.launch([PULSAR, "proxy", config])
        proxy.wait_until_ready(lambda: is_listening(port) and is_listening(http_port))
        pair.register(serviceUrl=f"http://127.0.0.1:{http_port}", brokerServiceUrl=f"pulsar://127.0.0.1:{port}")
        check_partitions(pair)
    finally:
        proxy.kill()


def order(**fields: Any) -> Any:
    return type("Order", (Record,), {"id": Integer(), **fields})


def test_schemas_arrive_under_pulsars_versions_and_are_enforced(pair: Pair) -> None:
    change(pair.folio, "PUT", f"namespaces/{pair.namespace}/schemaCompatibilityStrategy", "ALWAYS_COMPATIBLE")
    pair.set_policy("schemaCompatibilityStrategy", "ALWAYS_COMPATIBLE", "PUT")
    pair.set_policy("schemaValidationEnforced", True)
    change(pair.remote, "PUT", topic_path(pair.topic, ""))
    with connect(pair.remote.url) as client:
        client.create_producer(pair.topic, schema=JsonSchema(order(own=String())))

    with connect(pair.folio.url) as client:
        for record in (order()(id=1), order(note=String())(id=2, note="two"), order()(id=3)):
            client.create_producer(pair.topic, schema=JsonSchema(type(record))).send(record)
    pair.publish([b"without a schema"])
    pair.wait_for_error("schemaValidationEnforced")

    def fields(message: pulsar.Message) -> list[str]:
        version = int.from_bytes(message.schema_version().encode(), "big")
        schema = read(pair.remote, f"schemas/{pair.namespace}/orders/schema/{version}")
        return [field["name"] for field in json.loads(schema["data"])["fields"]]

    assert [fields(message) for message in pair.copies(3)] == [["id"], ["id", "note"], ["id"]]


def test_a_topic_that_requires_encryption_gets_only_encrypted_messages(pair: Pair, tmp_path: Path) -> None:
    private = tmp_path / "private.pem"
    public = tmp_path / "public.pem"
    openssl("genrsa", "-out", private, "2048")
    openssl("rsa", "-in", private, "-pubout", "-out", public)
    keys = pulsar.CryptoKeyReader(str(public), str(private))

    pair.set_policy("encryptionRequired", True)
    pair.publish([b"secret"], encryption_key="key", crypto_key_reader=keys)
    pair.publish([b"plain"])
    pair.wait_for_error("it is not encrypted")
    assert payloads(pair.copies(1, crypto_key_reader=keys)) == [b"secret"]


def test_nothing_overtakes_a_message_that_pulsar_refuses(pair: Pair) -> None:
    limit = topic_path(pair.topic, "maxMessageSize")
    change(pair.remote, "PUT", topic_path(pair.topic, ""))
    change(pair.remote, "POST", limit, 1000)
    wait_until(lambda: Admin(pair.remote.http_url).request("GET", limit).body == "1000", "the limit applies")

    values = [b"a", b"b", bytes(2000), b"c", b"d"]
    pair.publish(values)
    pair.wait_for_error("Pulsar refused it")
    assert pair.stored_entries() == 2

    change(pair.remote, "DELETE", limit)
    pair.wait_until_replicated()
    assert payloads(pair.copies(5)) == values


def test_a_role_without_permission_stalls_until_it_may_produce(pair: Pair, authority: Authority) -> None:
    change(pair.remote, "PUT", topic_path(pair.topic, ""))
    pair.register(authenticationParameters=authority.token("guest"))
    pair.publish([b"a"])
    pair.wait_for_error("not authorized")

    pair.set_policy("permissions/guest", ["produce"])
    pair.wait_until_replicated()
    assert payloads(pair.copies(1)) == [b"a"]


def test_a_restored_replaced_or_recreated_source_loses_nothing(pair: Pair, tmp_path: Path) -> None:
    data = tmp_path / "data"
    backup = tmp_path / "backup"
    values = numbered(50)

    def replicate(part: list[bytes]) -> None:
        pair.folio.ensure_running()
        pair.publish(part)
        pair.wait_until_replicated()
        pair.folio.stop(signal.SIGTERM)

    replicate(values[:10])
    shutil.copytree(data, backup)
    replicate(values[10:20])

    shutil.rmtree(data)
    backup.rename(data)
    pair.folio.ensure_running()
    change(pair.folio, "POST", "brokers/resume-replication")
    replicate(values[20:30])

    shutil.rmtree(data)
    pair.start_empty_folio()
    replicate(values[30:40])

    pair.folio.ensure_running()
    change(pair.folio, "DELETE", topic_path(pair.topic, "").rstrip("/") + "?force=true")
    replicate(values[40:])
    assert payloads(pair.copies(50)) == values


def lose_receipts(pair: Pair, values: list[bytes], entries: int, **options: Any) -> None:
    """Publishes `values`, and discards Pulsar's responses until it has stored `entries` more entries."""
    pair.wait_until_replicated()
    expected = pair.stored_entries() + entries
    pair.forwarder.muted.set()
    pair.publish(values, **options)
    wait_until(lambda: pair.stored_entries() == expected, "Pulsar has the entries")


@pytest.mark.parametrize("deduplicates", [True, False])
def test_lost_receipts_and_a_kill_of_folio(pair: Pair, deduplicates: bool) -> None:
    pair.set_policy("deduplication", deduplicates)
    # After a larger message, the others are sent without waiting for receipts.
    first = bytes(100)
    pair.publish([first])
    lose_receipts(pair, numbered(200), 200)

    pair.folio.stop(signal.SIGKILL)
    pair.forwarder.muted.clear()
    pair.folio.ensure_running()
    pair.wait_until_replicated()

    # The kill can also lose the acknowledgement of the first message.
    copies = payloads(pair.copies(pair.stored_entries()))
    assert [copy for copy in copies if copy != first] == numbered(200) * 2


def test_a_chunked_message_survives_a_lost_receipt(pair: Pair) -> None:
    large = os.urandom(11 << 20)
    pair.publish([b"first"])
    lose_receipts(pair, [large], 1, chunking_enabled=True)

    pair.forwarder.drop_connections()
    pair.forwarder.muted.clear()
    pair.wait_until_replicated()
    with connect(pair.remote.url) as client:
        consumer = client.subscribe(pair.topic, "s", initial_position=EARLIEST)
        assert payloads(receive(consumer, 2)) == [b"first", large]


# Each entry gets its own ledger, which is trimmed as soon as no cursor needs it.
EAGER_TRIMMING = [
    "--set=managedLedgerMaxEntriesPerLedger=1",
    "--set=managedLedgerMinLedgerRolloverTimeMinutes=0",
    "--set=defaultRetentionTimeInMinutes=0",
    "--set=retentionCheckIntervalInSeconds=0",
]


@pytest.mark.parametrize("folio_flags", [EAGER_TRIMMING])
def test_a_chunked_message_survives_trimming_and_a_kill(pair: Pair) -> None:
    # The rate leaves eight seconds to mute Pulsar between two of the three chunks.
    route = f"namespaces/{pair.namespace}/replicatorDispatchRate"
    rate = {"dispatchThrottlingRateInMsg": -1, "dispatchThrottlingRateInByte": 640 << 10, "ratePeriodInSecond": 1}
    change(pair.folio, "POST", route, rate)
    large = os.urandom(11 << 20)
    pair.publish([large], chunking_enabled=True)
    wait_until(lambda: pair.status()["replicationBacklog"] == 2, "the first chunk has its receipt")
    pair.forwarder.muted.set()
    wait_until(lambda: pair.stored_entries() == 2, "Pulsar has the second chunk")

    pair.folio.stop(signal.SIGKILL)
    pair.forwarder.muted.clear()
    pair.folio.ensure_running()
    change(pair.folio, "DELETE", route)
    pair.wait_until_replicated()
    with connect(pair.remote.url) as client:
        consumer = client.subscribe(pair.topic, "s", initial_position=EARLIEST)
        assert payloads(receive(consumer, 1)) == [large]


def test_both_directions_at_once_form_no_loop(pair: Pair) -> None:
    urls = {"serviceUrl": pair.folio.http_url, "brokerServiceUrl": pair.folio.url}
    change(pair.remote, "PUT", "clusters/folio", urls)
    change(pair.remote, "POST", "tenants/shop", {"allowedClusters": CLUSTERS, "adminRoles": ["folio"]})
    pair.set_policy("replication", CLUSTERS)
    pair.publish([b"first"])
    pair.wait_until_replicated()

    with connect(pair.folio.url) as new, connect(pair.remote.url) as old:
        consumers = [client.subscribe(pair.topic, "s") for client in (new, old)]
        for client in (old, new):
            values = [*numbered(50), os.urandom(6 << 20)]
            send(client.create_producer(pair.topic, chunking_enabled=True, batching_enabled=False), values)
            for consumer in consumers:
                assert payloads(receive(consumer, len(values))) == values

        pair.wait_until_replicated()
        for consumer in consumers:
            assert_no_message(consumer)
    pair.set_policy("replication", ["standalone"])


def test_order_is_kept_through_unloads_and_a_kill_of_pulsar(pair: Pair) -> None:
    values = numbered(3001)
    pair.publish(values[:1])
    for start in range(1, 2501, 500):
        pair.wait_until_replicated()
        pair.publish(values[start : start + 500])
        change(pair.remote, "PUT", topic_path(pair.topic, "unload"))

    pair.wait_until_replicated()
    pair.publish(values[2501:])
    pair.remote.stop(signal.SIGKILL)
    pair.remote.ensure_running()
    # This ends the backoff, which has grown while Pulsar was starting.
    pair.register(brokerServiceUrl=pair.remote.url)

    first_copies: dict[bytes, None] = {}
    with connect(pair.remote.url) as client:
        consumer = client.subscribe(pair.topic, "s", initial_position=EARLIEST)
        while values[-1] not in first_copies:
            first_copies[consumer.receive(DEADLINE_MS).data()] = None
    assert list(first_copies) == values
