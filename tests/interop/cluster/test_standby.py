"""When a cluster loses a message, its replicated subscription must not make Pulsar acknowledge the only copy."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.admin import Admin, topic_path
from support.cluster.brokers import Broker, Cluster, run_cluster
from support.cluster.servers import ROOT, Servers
from support.messages import connect
from support.replicated import FREQUENCY, PULSAR, Site, assert_held, consume, replicate
from support.server import Server

LOST = b"(lost)"
LENIENT = "storageRecoverWithMissingObjects=true"
# A collection could pack the message that is to be lost together with the others.
SETTINGS = ("clusterName=folio", FREQUENCY[1], "storageCollectIntervalSeconds=3600")


@pytest.fixture
def standby(servers: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setenv("PULSAR_MEM", "-Xmx1g")
    standby = Server(["bash", ROOT / "ci/pulsar", "serve", "--no-sync", *FREQUENCY], tmp_path / "pulsar")
    standby.log = servers.directory / "pulsar.log"
    try:
        standby.ensure_running()
        yield standby
    finally:
        standby.stop(signal.SIGKILL)


def start_following(cluster: Cluster, owner: Broker, old: Site[Server]) -> None:
    """Moves the topic to `owner`, and shows that Pulsar follows its subscription."""
    with cluster.client(owner) as client:
        new = Site(owner, client, old.topic)
        old.client.subscribe(old.topic, "s").close()
        old.publish([])
        cluster.move("orders", owner, "standby/shop")
        new.publish([])
        # Snapshots resume only with a message that is published after Pulsar has reconnected.
        old.publish([])

        consumer = new.subscribe()
        new.enable()
        new.publish([b"consumed"])
        consume(consumer, [b"consumed"])
        old.expect([])
        consumer.close()

        # The unload persists the acknowledgement.
        Admin(owner.http_url).change("PUT", topic_path(new.topic, "unload"), "")


def lose_a_message(cluster: Cluster, owner: Broker, old: Site[Server]) -> None:
    """Publishes a message, deletes its object, and kills `owner`."""
    with cluster.client(owner) as client:
        Site(owner, client, old.topic).publish([LOST])

    servers = cluster.servers
    [lost] = [name for name in servers.objects(cluster.prefix) if LOST in servers.read_object(name)]
    servers.delete_object(lost)
    owner.kill()


def revert_both_stores(cluster: Cluster, old: Site[Server]) -> None:
    """Publishes a message, restores the earlier etcd, and deletes the newer objects. Leaves the brokers stopped."""
    servers = cluster.servers
    snapshot = servers.directory / "standby.db"
    for broker in cluster.brokers:
        broker.stop()
    servers.save_snapshot(snapshot)
    earlier_objects = servers.objects(cluster.prefix)

    broker = cluster.brokers[0]
    broker.start()
    with cluster.client() as client:
        Site(broker, client, old.topic).publish([LOST])
    broker.kill()

    servers.restore_snapshot(snapshot)
    for name in servers.objects(cluster.prefix).keys() - earlier_objects.keys():
        servers.delete_object(name)


def resume(cluster: Cluster, broker: Broker, old: Site[Server]) -> None:
    """Takes the steps of docs/server/replicated-subscriptions.md. Pulsar must follow only after the last."""
    broker.stop()
    repaired = cluster.run_tool("repair")
    assert "repairing: 100%" in repaired.stderr, repaired
    broker.start()
    old.publish([])

    with cluster.client() as client:
        new = Site(broker, client, old.topic)
        consumer = new.subscribe()
        new.publish([b"last"])
        consume(consumer, [b"last"])
        old.settle()
        assert old.backlog() == [LOST, b"later", b"last"]

        new.enable()
        old.expect([])


def release(cluster: Cluster, broker: Broker, old: Site[Server]) -> None:
    """Checks that Pulsar still follows after `folio release` has run with the settings of a lenient broker."""
    released = cluster.run_tool("release", "--all", "--set", LENIENT)
    assert released.returncode == 0, released

    # A broker learns of a recorded loss when it opens the topic.
    Admin(broker.http_url).change("PUT", topic_path(old.topic, "unload"), "")
    old.publish([])

    with cluster.client() as client:
        new = Site(broker, client, old.topic)
        consumer = new.subscribe()
        new.publish([b"released"])
        consume(consumer, [b"released"])
        old.expect([])


@pytest.mark.parametrize("recovery", ["takeover", "repair", "revert"])
def test_pulsar_keeps_a_lost_message(servers: Servers, standby: Server, recovery: str) -> None:
    with run_cluster(servers, f"standby-{recovery}", 2, *SETTINGS) as cluster, connect(standby.url) as old_client:
        survivor, owner = cluster.brokers
        if recovery == "takeover":
            # The loss is later than the start with this setting.
            owner.stop()
            survivor.stop()
            survivor.start(LENIENT)
            owner.start()

        old = Site(standby, old_client, replicate({PULSAR: standby, "folio": survivor}, "standby"))
        start_following(cluster, owner, old)

        if recovery == "revert":
            revert_both_stores(cluster, old)
            repaired = cluster.run_tool("repair")
            assert repaired.returncode == 0, repaired

            # The repair has found no loss, so only this start protects the message.
            survivor.start(LENIENT)
            survivor.stop()
            survivor.start()
        else:
            lose_a_message(cluster, owner, old)

        if recovery == "repair":
            survivor.kill()
            assert "LOST" in cluster.run_tool("repair").stdout
            survivor.start()

        assert cluster.owner("orders", "standby/shop") is survivor
        old.publish([])
        with cluster.client() as client:
            assert_held(old, Site(survivor, client, old.topic), LOST)

        resume(cluster, survivor, old)
        release(cluster, survivor, old)
