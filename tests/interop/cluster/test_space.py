"""The bucket shrinks after topics are consumed or deleted, and the topics that share their objects stay readable."""

import pytest

from support.cluster.brokers import Cluster, run_cluster
from support.cluster.collection import SETTINGS, subscribe, wait_until_smaller
from support.cluster.servers import Servers
from support.cluster.traffic import Stream, consume, publish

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


def test_a_small_message_does_not_keep_the_last_span_of_a_killed_broker(servers: Servers) -> None:
    large, small = Stream("large", size=1_000_000), Stream("small", size=16)
    with run_cluster(servers, "space-last", 1, *SETTINGS) as cluster:
        [broker] = cluster.brokers
        broker.stop()
        # With the default interval, this span is still unfinished when the broker is killed.
        broker.start("storageCollectIntervalSeconds=60")
        subscribe(cluster, large, small)
        with cluster.client() as client:
            publish(client, {large: 40, small: 1}, rounds=1)
        broker.kill()
        broker.start()
        assert cluster.bucket_bytes() > 40_000_000
        cluster.admin("DELETE", large.name)
        wait_until_smaller(cluster, 100_000)
        verify_from_bucket(cluster, small)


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
            publish(client, percent, rounds=40)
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
