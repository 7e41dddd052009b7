"""Brokers of an earlier release and of this one serve one cluster, while they are replaced in either direction."""

import os
import time

from support.cluster.brokers import Broker, run_cluster
from support.cluster.collection import COLLECT_SECONDS, subscribe, wait_until_smaller
from support.cluster.load import Load, Topic
from support.cluster.servers import Servers
from support.cluster.traffic import Stream, publish
from support.cluster.waiting import wait_for

SETTINGS = ("brokerDeduplicationEnabled=true", f"storageCollectIntervalSeconds={COLLECT_SECONDS}")
# Long enough for a broker to seal the writer of one that was killed.
MIXED_SECONDS = 15


def test_a_rolling_upgrade_and_its_reversal_lose_nothing(servers: Servers) -> None:
    old, new = os.environ["FOLIO_OLD_BIN"], os.environ["FOLIO_BIN"]
    with run_cluster(servers, "upgrade", 3, *SETTINGS, binary=old) as cluster:
        with cluster.client() as client:
            load = Load(cluster, client, [Topic("plain"), Topic("partitioned", partitions=8)])

            def replace(broker: Broker, binary: str, *, kill: bool) -> None:
                if kill:
                    broker.kill()
                else:
                    broker.stop()
                broker.binary = binary
                broker.start()
                began = time.monotonic()
                time.sleep(MIXED_SECONDS)
                wait_for(lambda: all(stream.next_receipt(began) for stream in load.streams), "receipts")

            first, second, third = cluster.brokers
            with load.running():
                time.sleep(3)
                replace(first, new, kill=False)
                replace(second, new, kill=True)
                replace(first, old, kill=True)
                # The earlier release reads what this one has written, rewritten and sealed.
                for stream in load.streams:
                    stream.verify(client, stream.receipts())
                replace(first, new, kill=False)
                replace(third, new, kill=True)
            print(f"\n{load.verify(client)}")
        cluster.admin("DELETE", "plain?force=true")
        cluster.admin("DELETE", "partitioned/partitions?force=true")
        wait_until_smaller(cluster, 200_000)


def test_a_repair_reads_the_copies_of_both_releases_and_the_earlier_one_runs_after_it(servers: Servers) -> None:
    old, new = os.environ["FOLIO_OLD_BIN"], os.environ["FOLIO_BIN"]
    stream = Stream("orders")
    with run_cluster(servers, "upgrade-repair", 1, "storageBackupIntervalSeconds=1", binary=old) as cluster:
        (broker,) = cluster.brokers
        subscribe(cluster, stream)

        def wait_for_a_copy() -> None:
            before = cluster.copies()
            # A deletion that no collector has finished is part of this release's copies.
            subscribe(cluster, Stream("deleted"))
            cluster.admin("DELETE", "deleted?force=true")
            wait_for(lambda: cluster.copies() - before, "a copy of etcd")

        for producer, successor in (("first", new), ("second", old)):
            # The first copy may have been begun before the deletion.
            wait_for_a_copy()
            wait_for_a_copy()
            with cluster.client() as client:
                publish(client, {stream: 7}, rounds=3, name=producer)
            broker.kill()
            servers.erase_etcd()
            servers.start_stopped()

            repaired = cluster.run_tool("repair")
            assert "since the copy of etcd" in repaired.stdout and "LOST: entries" not in repaired.stdout, repaired
            broker.binary = successor
            cluster.start()
            with cluster.client() as client:
                stream.verify(client)
