"""Losing or restoring etcd must not make brokers erase the bucket. The restores follow docs/server/recovery.md."""

import time
from pathlib import Path

import pytest

from support.cluster.brokers import Cluster, request, run_cluster
from support.cluster.collection import COLLECT_SECONDS, SETTINGS, subscribe, wait_until_smaller
from support.cluster.servers import Servers
from support.cluster.traffic import Stream, consume, publish
from support.cluster.waiting import wait_for

RECOVER = "storageRecoverWithMissingObjects=true"


def restore(cluster: Cluster, snapshot: Path, *settings: str) -> None:
    for broker in cluster.started():
        broker.stop()
    cluster.servers.restore_snapshot(snapshot)
    for broker in cluster.brokers:
        broker.start(*settings)


def wait_for_collection(cluster: Cluster, name: str) -> None:
    """Writes a topic, deletes it, and waits until one of its objects is gone, which shows that collectors run."""
    stream = Stream(name)
    before = cluster.servers.objects(cluster.prefix).keys()
    with cluster.client() as client:
        publish(client, {stream: 10}, rounds=30)
    written = cluster.servers.objects(cluster.prefix).keys() - before
    cluster.admin("DELETE", name)
    wait_for(lambda: written - cluster.servers.objects(cluster.prefix).keys(), "a collection", COLLECT_SECONDS)
    time.sleep(5 * COLLECT_SECONDS)


def test_empty_etcd_is_refused(servers: Servers, tmp_path: Path) -> None:
    stream = Stream("orders")
    with run_cluster(servers, "empty", 1, *SETTINGS) as cluster:
        [broker] = cluster.brokers
        subscribe(cluster, stream)
        with cluster.client() as client:
            publish(client, {stream: 20}, rounds=10)
        broker.stop()
        servers.save_snapshot(tmp_path / "snapshot.db")
        before = servers.objects(cluster.prefix)

        servers.erase_etcd()
        servers.start_stopped()
        # Neither a first attempt nor the recovery setting may get a broker past the refusal.
        for settings in ([], [], [RECOVER]):
            logged = len(broker.log_text())
            broker.spawn(*settings)
            assert broker.wait() > 0
            message = broker.log_text()[logged:]
            assert "etcd" in message and "restore" in message.lower(), message
        assert servers.objects(cluster.prefix) == before

        restore(cluster, tmp_path / "snapshot.db")
        with cluster.client() as client:
            stream.verify(client)


def test_objects_written_after_the_snapshot_are_kept(servers: Servers, tmp_path: Path) -> None:
    old = [Stream(f"old-{index}") for index in range(4)]
    new = Stream("new")
    with run_cluster(servers, "kept", 2, *SETTINGS) as cluster:
        subscribe(cluster, *old)
        with cluster.client() as client:
            publish(client, dict.fromkeys(old, 7), rounds=10)
        servers.save_snapshot(tmp_path / "snapshot.db")
        required = {stream: stream.receipts() for stream in old}
        # A span's index may follow its last data, so let the brokers finish those that the snapshot knows.
        time.sleep(3 * COLLECT_SECONDS)
        before = servers.objects(cluster.prefix)

        # Write through the brokers that the snapshot knows, and then through processes that it does not know.
        subscribe(cluster, new)
        for _ in range(2):
            with cluster.client() as client:
                publish(client, dict.fromkeys([*old, new], 7), rounds=10)
            for broker in cluster.brokers:
                broker.stop()
                broker.start()
        for broker in cluster.brokers:
            broker.stop()
        newer = {key: item for key, item in servers.objects(cluster.prefix).items() if key not in before}
        assert sum(item.size for item in newer.values()) >= 2 * 5 * 7 * 10 * 1024

        servers.restore_snapshot(tmp_path / "snapshot.db")
        logged = len(cluster.brokers[0].log_text())
        cluster.brokers[0].spawn()
        assert cluster.brokers[0].wait() > 0
        assert "etcd is older than the bucket" in cluster.brokers[0].log_text()[logged:]

        restore(cluster, tmp_path / "snapshot.db", RECOVER)
        with cluster.client() as client:
            for stream in old:
                stream.verify(client, required[stream])
            publish(client, dict.fromkeys(old, 7), rounds=2, name="restored")
            for stream in old:
                added = {message: at for message, at in stream.receipts().items() if message.producer == "restored"}
                stream.verify(client, required[stream] | added)
        wait_for_collection(cluster, "garbage-1")
        assert newer.items() <= servers.objects(cluster.prefix).items()

        # Without any ledger, the brokers that the snapshot knows are removed from etcd.
        for stream in old:
            cluster.admin("DELETE", stream.name)
        wait_for_collection(cluster, "garbage-2")
        assert newer.items() <= servers.objects(cluster.prefix).items()


@pytest.mark.parametrize("deduplication", ["setting", "policy"])
def test_topics_open_after_their_objects_were_collected(servers: Servers, tmp_path: Path, deduplication: str) -> None:
    consumed, deleted, kept = Stream("consumed"), Stream("deleted"), Stream("kept")
    counts = {consumed: 63, deleted: 22, kept: 3}
    settings = (*SETTINGS, f"brokerDeduplicationEnabled={str(deduplication == 'setting').lower()}")
    with run_cluster(servers, f"collected-{deduplication}", 1, *settings) as cluster:

        def set_policy(is_enabled: bool) -> None:
            if deduplication == "policy":
                url = f"{cluster.brokers[0].http_url}/admin/v2/namespaces/public/default/deduplication"
                assert request("POST", url, is_enabled) == (204, "")

        set_policy(True)
        subscribe(cluster, *counts)
        with cluster.client() as client:
            publish(client, counts, rounds=30)
            servers.save_snapshot(tmp_path / "snapshot.db")
            required = kept.receipts()
            full = cluster.bucket_bytes()
            publish(client, counts, rounds=2)
            consume(client, consumed, "all")
        cluster.admin("DELETE", deleted.name)
        wait_until_smaller(cluster, 0.3 * full)

        restore(cluster, tmp_path / "snapshot.db", RECOVER, "brokerDeduplicationEnabled=false")
        set_policy(False)
        for stream in counts:
            cluster.admin("GET", f"{stream.name}/stats")
        for stream in (consumed, deleted):
            cluster.admin("POST", f"{stream.name}/subscription/all/skip_all")
        for broker in cluster.brokers:
            broker.stop()
            broker.start(RECOVER)
        set_policy(True)
        with cluster.client() as client:
            kept.verify(client, required)
            for topic in (consumed.name, deleted.name, kept.name):
                stream = Stream(topic)
                publish(client, {stream: 5}, rounds=2, name="restored")
                consume(client, stream, "all")
