"""Brokers of an earlier release and of this one serve one cluster, while they are replaced in either direction."""

import os
import time

from support.cluster.brokers import Broker, run_cluster
from support.cluster.collection import COLLECT_SECONDS, wait_until_smaller
from support.cluster.load import Load, Topic
from support.cluster.servers import Servers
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
