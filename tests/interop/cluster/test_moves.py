"""Moves a Java application from Pulsar to a server, its restored backup, a cluster, and back to Pulsar.

The steps are those of docs/server/moving.md. The subscription `billing` consumes along the way. `audit` acknowledges
nothing, so it shows all that a broker has.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.cluster.brokers import Broker, Cluster
from support.cluster.network import Host
from support.cluster.servers import ROOT, Servers
from support.cluster.shop import BATCH_MESSAGES, Shop, run_shop
from support.cluster.waiting import PATIENCE_SECONDS, wait_for
from support.server import Server

NAMESPACE = "shop/orders"
TOPIC = f"persistent://{NAMESPACE}/placed"
PARTITIONS = 3
SETTINGS = ("clusterName=folio", "maxMessageSize=5246976")
# On Pulsar, `billing` leaves one in this many orders unacknowledged.
HOLE_DISTANCE = 100


def folio(*arguments: str | Path) -> str:
    """Runs a command that must succeed, and returns its output."""
    command = [os.environ["FOLIO_BIN"], *arguments]
    result = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
    assert result.returncode == 0, f"{command} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
    return result.stdout


def admin(server: Server | Broker, command: str) -> str:
    return folio("admin", "--admin-url", server.http_url, *command.split())


def wait_for_replication(source: Server | Broker, cluster: str) -> None:
    """Waits until `source` is connected to `cluster`, and has no backlog for it."""

    def is_replicated(partition: int) -> bool:
        stats = json.loads(admin(source, f"topics stats {TOPIC}-partition-{partition}"))
        replicator = stats["replication"].get(cluster)
        return bool(replicator and replicator["connected"] and replicator["replicationBacklog"] == 0)

    wait_for(lambda: all(map(is_replicated, range(PARTITIONS))), f"the replication to {cluster}", interval=0.5)


@pytest.fixture
def pulsar(servers: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setenv("PULSAR_MEM", "-Xmx1g")
    pulsar = Server(["bash", ROOT / "ci/pulsar", "serve", "--no-sync"], tmp_path / "pulsar")
    pulsar.log = servers.directory / "pulsar.log"
    try:
        pulsar.ensure_running()
        yield pulsar
    finally:
        pulsar.kill()


@pytest.fixture
def single(servers: Servers, cluster: Cluster, tmp_path: Path) -> Iterator[Broker]:
    """A single server, whose addresses the cluster's first broker takes over."""
    successor = cluster.brokers[0]
    ports = (int(address.rpartition(":")[2]) for address in (successor.address, successor.id))
    arguments = ["--data", str(tmp_path / "data"), *(f"--set={setting}" for setting in SETTINGS)]

    single = Broker("single", arguments, ports, servers.directory, Host())
    try:
        single.start()
        yield single
    finally:
        single.kill()
    assert "panicked" not in single.log_text()


@pytest.fixture
def cluster(servers: Servers) -> Iterator[Cluster]:
    """A cluster that has never been started."""
    cluster = Cluster(servers, "moves", [Host()] * 2, SETTINGS)
    yield cluster
    for broker in cluster.brokers:
        broker.kill()
    assert not any("panicked" in broker.log_text() for broker in cluster.brokers)


def start_on_pulsar(shop: Shop, pulsar: Server) -> None:
    admin(pulsar, "tenants create shop --allowed-clusters standalone")
    admin(pulsar, f"namespaces create {NAMESPACE} --clusters standalone")
    admin(pulsar, f"namespaces set-deduplication {NAMESPACE} --enable")
    admin(pulsar, f"topics create-partitioned-topic {TOPIC} --partitions {PARTITIONS}")
    for subscription in ("billing", "audit"):
        admin(pulsar, f"topics create-subscription {TOPIC} --subscription {subscription}")

    shop.connect(pulsar.url)
    with shop.publishing():
        shop.wait_for_orders(3000)
    shop.consume("billing", 1000, keep=HOLE_DISTANCE)


def move_in(shop: Shop, pulsar: Server, single: Broker) -> None:
    migrate = ["migrate", "--from", pulsar.http_url, "--to", single.http_url, "--namespace", NAMESPACE]
    print(folio(*migrate))
    assert "folio" not in admin(pulsar, "clusters list")
    assert "shop" not in admin(single, "tenants list")

    consumed = 2000
    with shop.publishing():
        print(folio(*migrate, "--apply"))
        shop.consume("billing", consumed, keep=HOLE_DISTANCE)
    print(folio(*migrate, "--apply", "--final"))

    shop.connect(single.url)
    assert shop.read("audit").duplicates == 0

    # Positions are whole batches. Each hole is in one, and so is the last acknowledged order of each partition.
    incomplete_batches = consumed // HOLE_DISTANCE + PARTITIONS
    assert len(shop.read("billing").repeated) <= incomplete_batches * (BATCH_MESSAGES - 1)


def failback(broker: Broker, pulsar: Server, command: str) -> None:
    sides = ["--folio", broker.http_url, "--pulsar", pulsar.http_url]
    print(folio("failback", *command.split(), *sides, "--namespace", NAMESPACE))


def back_up_and_restore(shop: Shop, pulsar: Server, single: Broker, directory: Path) -> range:
    """Loses the server's disk some time after a backup. Returns the orders that are newer than the backup."""
    backup = directory / "backup"
    with shop.publishing():
        for _ in range(2):
            shop.consume("billing", shop.wait_for_orders(500))
            backed_up = shop.published()
            print(folio("backup", backup, "--url", single.http_url))
        shop.wait_for_orders(500)

    newer = range(backed_up, shop.published())
    shop.consume("billing", newer.stop)
    wait_for_replication(single, "standalone")

    single.kill()
    shutil.rmtree(directory / "data")
    print(folio("restore", backup, "--data", directory / "data", "--resume-replication"))
    single.start()
    failback(single, pulsar, "prepare --apply --release-holds")

    # These orders can get positions that Pulsar has already seen.
    shop.connect(single.url)
    with shop.publishing():
        shop.consume("billing", shop.wait_for_orders(1000), keep=HOLE_DISTANCE)
    return newer


def grow(shop: Shop, single: Broker, cluster: Cluster, data: Path, may_lack: range) -> None:
    before = [shop.read(subscription, may_lack) for subscription in ("billing", "audit")]
    single.stop()

    print(folio("import", data, "--resume-replication", "--storage", *cluster.store))
    cluster.start()

    shop.connect(cluster.brokers[0].url)
    assert [shop.read(subscription, may_lack) for subscription in ("billing", "audit")] == before


def move_back(shop: Shop, pulsar: Server, broker: Broker) -> None:
    with shop.publishing():
        long_consumed = shop.wait_for_orders(1000)
        shop.consume("billing", shop.wait_for_orders(3000))
        shop.wait_for_orders(1000)
    failback(broker, pulsar, "check")

    shop.connect(pulsar.url)
    with shop.publishing():
        shop.wait_for_orders(500)

    audit = shop.read("audit")
    billing = shop.read("billing")
    print(f"Pulsar has all {len(audit.ids)} orders, {audit.duplicates} twice; billing repeats {len(billing.repeated)}")
    assert min(billing.ids) >= long_consumed, "the position of billing did not follow"


def test_moves(servers: Servers, pulsar: Server, single: Broker, cluster: Cluster, tmp_path: Path) -> None:
    with run_shop(TOPIC, servers.directory / "shop.log") as shop:
        start_on_pulsar(shop, pulsar)
        move_in(shop, pulsar, single)
        failback(single, pulsar, "prepare --apply")
        newer_than_backup = back_up_and_restore(shop, pulsar, single, tmp_path)
        grow(shop, single, cluster, tmp_path / "data", newer_than_backup)
        failback(cluster.brokers[0], pulsar, "prepare --apply --release-holds")
        move_back(shop, pulsar, cluster.brokers[0])
