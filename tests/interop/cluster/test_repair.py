"""`folio repair` restores the messages that a restored or empty etcd lacks. It follows docs/server/recovery.md."""

import json
import time
from pathlib import Path

import pytest

from support.cluster.brokers import Cluster, request, run_cluster
from support.cluster.collection import COLLECT_SECONDS, SETTINGS, subscribe, wait_until_smaller
from support.cluster.history import decode
from support.cluster.servers import Servers
from support.cluster.traffic import Stream, consume, publish
from support.cluster.waiting import wait_for

DEDUPLICATION = "brokerDeduplicationEnabled=true"


def kill_all(cluster: Cluster) -> None:
    for broker in cluster.brokers:
        broker.kill()


@pytest.mark.parametrize("etcd", ["restored", "lost"])
def test_newer_messages_return_to_their_topics(servers: Servers, tmp_path: Path, etcd: str) -> None:
    old, consumed, deleted, new = (Stream(name) for name in ("old", "consumed", "deleted", "new"))
    partitions = [Stream(f"new-partitioned-partition-{index}") for index in range(2)]
    settings = (*SETTINGS, DEDUPLICATION, "storageBackupIntervalSeconds=0")
    with run_cluster(servers, f"repair-{etcd}", 2, *settings) as cluster:
        subscribe(cluster, old, consumed, deleted)
        policy = f"{cluster.brokers[0].http_url}/admin/v2/namespaces/public/default/maxProducersPerTopic"
        assert request("POST", policy, 17) == (204, "")
        with cluster.client() as client:
            publish(client, dict.fromkeys([old, consumed, deleted], 7), rounds=10)
        # The snapshot and the only copy are made now.
        for broker in cluster.brokers:
            broker.stop()
        cluster.start("storageBackupIntervalSeconds=3600")
        wait_for(cluster.copies, "a copy of etcd")
        servers.save_snapshot(tmp_path / "snapshot.db")

        cluster.admin("PUT", "new-partitioned/partitions", len(partitions))
        subscribe(cluster, new, *partitions)
        cluster.admin("DELETE", deleted.name)
        for name in ("second", "third"):
            with cluster.client() as client:
                publish(client, dict.fromkeys([old, consumed, new, *partitions], 7), rounds=10, name=name)
                if name == "second":
                    consume(client, consumed, "all")
                    time.sleep(4 * COLLECT_SECONDS)
            kill_all(cluster)
            if name == "second":
                cluster.start()
        if etcd == "restored":
            servers.restore_snapshot(tmp_path / "snapshot.db")
        else:
            servers.erase_etcd()
            servers.start_stopped()

        repaired = cluster.run_tool("repair")
        print(f"\n{repaired.stdout}")
        assert repaired.returncode == 1 and "repairing: 100%" in repaired.stderr, repaired
        assert "LOST: any changes to subscriptions" in repaired.stdout and "LOST: entries" not in repaired.stdout
        cluster.start()
        assert request("GET", policy) == (200, "17")
        with cluster.client() as client:
            assert len(client.get_topic_partitions("new-partitioned")) == len(partitions)
            for stream in (old, new, *partitions):
                stream.verify(client)
            consumed.verify(client, {sent: at for sent, at in consumed.receipts().items() if sent.producer == "third"})
            publish(client, dict.fromkeys([old, consumed, new], 7), rounds=2, name="repaired")
            old.verify(client)
            consume(client, old, "all")

        released = cluster.run_tool("release", "--all")
        assert released.returncode == 0 and '"old"' in released.stdout, released
        owner = cluster.owner(old.name)
        open_topics = f"{owner.http_url}/admin/v2/broker-stats/topics"
        wait_for(lambda: 'public/default/old"' not in request("GET", open_topics)[1], "the unload")
        for name in (old.name, consumed.name, deleted.name, new.name, "new-partitioned/partitions"):
            cluster.admin("DELETE", f"{name}?force=true")
        wait_until_smaller(cluster, 50_000)


def test_messages_return_after_a_broker_has_run_on_a_restored_etcd(servers: Servers, tmp_path: Path) -> None:
    stream = Stream("orders")
    later = Stream("orders")
    with run_cluster(servers, "repair-late", 1, *SETTINGS, "storageBackupIntervalSeconds=0") as cluster:
        subscribe(cluster, stream)
        servers.save_snapshot(tmp_path / "snapshot.db")
        with cluster.client() as client:
            publish(client, {stream: 1000}, rounds=1)
        kill_all(cluster)
        servers.restore_snapshot(tmp_path / "snapshot.db")

        cluster.start("storageRecoverWithMissingObjects=true")
        with cluster.client() as client:
            publish(client, {later: 1}, rounds=1, name="later")
            consume(client, later, "all")
        # The snapshot has the lease of the first writer, which is retired once that has expired.
        wait_for(lambda: any(name.endswith("/retired") for name in servers.objects(cluster.prefix)), "a retirement")
        time.sleep(2 * COLLECT_SECONDS)
        cluster.brokers[0].stop()

        assert cluster.run_tool("repair").returncode == 1
        cluster.start()
        with cluster.client() as client:
            consumer = client.subscribe("orders", "all")
            received = {decode("orders", consumer.receive(30_000).data()) for _ in stream.receipts()}
        assert received == stream.receipts().keys()


def test_an_intact_cluster_is_unchanged_and_a_running_one_is_refused(servers: Servers) -> None:
    stream = Stream("orders")
    with run_cluster(servers, "repair-intact", 1, *SETTINGS) as cluster:
        subscribe(cluster, stream)
        with cluster.client() as client:
            publish(client, {stream: 7}, rounds=10)
        refused = cluster.run_tool("repair")
        assert refused.returncode == 2 and "stop all brokers" in refused.stderr, refused
        refused = cluster.run_tool("repair", "--set=etcdPrefix=/mistyped/")
        assert refused.returncode == 2 and "check the etcd settings" in refused.stderr, refused
        kill_all(cluster)
        repaired = cluster.run_tool("repair")
        assert repaired.returncode == 0 and "held" not in repaired.stdout, repaired
        cluster.start()
        url = f"{cluster.brokers[0].http_url}/admin/v2/persistent/public/default/orders/stats"
        assert json.loads(request("GET", url)[1])["subscriptions"]["all"]["msgBacklog"] == 70
        with cluster.client() as client:
            stream.verify(client)


def test_a_topic_that_was_created_again_as_the_other_kind_has_its_new_messages(servers: Servers) -> None:
    with run_cluster(servers, "repair-kinds", 1, "storageBackupIntervalSeconds=3600") as cluster:
        cluster.admin("PUT", "now-plain/partitions", 1)
        subscribe(cluster, Stream("now-plain"), Stream("now-partitioned"))
        cluster.brokers[0].stop()
        before = cluster.copies()
        cluster.start()
        wait_for(lambda: cluster.copies() - before, "a copy of etcd")
        cluster.admin("DELETE", "now-plain/partitions?force=true")
        cluster.admin("DELETE", "now-partitioned?force=true")
        cluster.admin("PUT", "now-partitioned/partitions", 1)
        streams = [Stream("now-plain"), Stream("now-partitioned", 0)]
        with cluster.client() as client:
            publish(client, dict.fromkeys(streams, 3), rounds=1)
        kill_all(cluster)
        servers.erase_etcd()
        servers.start_stopped()
        assert cluster.run_tool("repair").stdout.count("LOST: the kind of") == 2
        cluster.start()
        with cluster.client() as client:
            for name, stream in zip(("now-plain", "now-partitioned"), streams, strict=True):
                assert client.get_topic_partitions(name) == [f"persistent://public/default/{stream.name}"]
                stream.verify(client)


def test_a_missing_object_is_reported(servers: Servers) -> None:
    stream = Stream("orders")
    with run_cluster(servers, "repair-missing", 1) as cluster:
        with cluster.client() as client:
            publish(client, {stream: 1}, rounds=8)
        kill_all(cluster)
        servers.delete_object(sorted(name for name in servers.objects(cluster.prefix) if "/data/" in name)[-3])
        repaired = cluster.run_tool("repair")
        assert repaired.returncode == 1 and ':5 of "orders"' in repaired.stdout, repaired
        assert "lost+found" in repaired.stdout
        cluster.start()
        with cluster.client() as client:
            stream.verify(client, {sent: at for sent, at in stream.receipts().items() if sent.number < 5})


@pytest.mark.parametrize("place", ["same", "new", "new-resumed", "new-unrepaired"])
def test_replication_is_paused_only_in_a_copy_of_the_bucket(servers: Servers, place: str) -> None:
    def last_error(cluster: Cluster) -> str:
        status, stats = request("GET", f"{cluster.brokers[0].http_url}/admin/v2/persistent/public/default/orders/stats")
        remote = json.loads(stats)["replication"].get("eu", {}) if status == 200 else {}
        return remote.get("lastError") or ""

    with run_cluster(servers, f"repair-original-{place}", 1, "storageBackupIntervalSeconds=1") as original:
        admin = f"{original.brokers[0].http_url}/admin/v2"
        assert request("PUT", f"{admin}/clusters/eu", {"brokerServiceUrl": "pulsar://127.0.0.1:1"})[0] == 200
        assert request("POST", f"{admin}/namespaces/public/default/replication", ["standalone", "eu"])[0] == 200
        subscribe(original, Stream("orders"))
        original.brokers[0].stop()
        before = original.copies()
        original.start()
        wait_for(lambda: original.copies() - before, "a copy of etcd")
        original.brokers[0].stop()

        cluster = original
        if place != "same":
            settings = (f"etcdPrefix=/{original.prefix}/",) if place == "new-unrepaired" else ()
            cluster = Cluster(servers, f"repair-copy-{place}", [original.brokers[0].host], settings)
            servers.copy_objects(original.prefix, cluster.prefix)

        try:
            is_paused = place in ("new", "new-unrepaired")
            if place != "new-unrepaired":
                repaired = cluster.run_tool("repair", *(["--resume-replication"] if place == "new-resumed" else []))
                assert "repairing: 100%" in repaired.stderr, repaired
                assert ("resume-replication" in repaired.stderr) == is_paused, repaired

            cluster.start()
            wait_for(lambda: last_error(cluster) != "", "an attempt to connect")
            assert ("replication is paused" in last_error(cluster)) == is_paused
        finally:
            kill_all(cluster)
            servers.erase_objects(cluster.prefix)
