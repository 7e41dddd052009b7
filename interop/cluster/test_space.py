"""The bucket shrinks after topics are consumed or deleted, and the topics that share their objects stay readable."""

import time

import pytest

from support.brokers import Cluster, run_cluster
from support.collection import COLLECT_SECONDS, SETTINGS, subscribe, wait_until_smaller
from support.servers import Servers
from support.traffic import Stream, consume, publish

MESSAGE_BYTES = 8 * 1024


def verify_from_bucket(cluster: Cluster, stream: Stream) -> None:
    """Reads a topic through new brokers, whose caches are empty."""
    brokers = cluster.started()
    for broker in brokers:
        broker.stop()
    for broker in brokers:
        broker.start()
    with cluster.client() as client:
        stream.verify(client)


@pytest.mark.parametrize("writer", ["alive", "killed"])
def test_bucket_shrinks(servers: Servers, writer: str) -> None:
    consumed, deleted, kept = (Stream(name, size=MESSAGE_BYTES) for name in ("consumed", "deleted", "kept"))
    percent = {consumed: 70, deleted: 25, kept: 5}
    with run_cluster(servers, f"space-{writer}", 2, *SETTINGS) as cluster:
        # One broker writes everything, so that all three topics share its objects.
        first, second = cluster.brokers
        second.stop()
        subscribe(cluster, *percent)
        with cluster.client() as client:
            publish(client, percent, rounds=39)
            # A killed broker's unfinished span is freed only with its last ledger, so keep that span small.
            time.sleep(3 * COLLECT_SECONDS)
            publish(client, percent, rounds=1)
        full = cluster.bucket_bytes()
        assert full >= 40 * 100 * MESSAGE_BYTES
        if writer == "killed":
            first.kill()
            second.start()
            for stream in percent:
                cluster.owner(stream.name)

        with cluster.client() as client:
            consume(client, consumed, "all")
        # The limits are twice the live data, plus a little for indexes.
        after_consuming = wait_until_smaller(cluster, 0.62 * full)
        assert after_consuming >= 0.29 * full
        cluster.admin("DELETE", deleted.name)
        after_deleting = wait_until_smaller(cluster, 0.12 * full)

        verify_from_bucket(cluster, kept)
        cluster.admin("DELETE", kept.name)
        empty = wait_until_smaller(cluster, 0.01 * full)
    sizes = ", ".join(f"{size // 1024:,}" for size in (full, after_consuming, after_deleting, empty))
    print(f"\nKiB in the bucket when full, after consuming 70%, after deleting 25%, and after the rest: {sizes}")
