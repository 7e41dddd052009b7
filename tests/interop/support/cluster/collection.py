"""Helpers of the checks that need garbage collection."""

import time

from support.cluster.brokers import Cluster
from support.cluster.traffic import Stream
from support.cluster.waiting import wait_for

COLLECT_SECONDS = 1
# Retain only what a subscription needs, roll ledgers over early, and collect often.
SETTINGS = (
    "defaultRetentionTimeInMinutes=0",
    "defaultRetentionSizeInMB=0",
    "retentionCheckIntervalInSeconds=0",
    "managedLedgerMinLedgerRolloverTimeMinutes=0",
    "managedLedgerMaxEntriesPerLedger=50",
    f"storageCollectIntervalSeconds={COLLECT_SECONDS}",
)


def subscribe(cluster: Cluster, *streams: Stream) -> None:
    """Creates topics with the subscription `all`."""
    for stream in streams:
        cluster.admin("PUT", f"{stream.name}/subscription/all")


def wait_until_smaller(cluster: Cluster, limit: float) -> int:
    """Waits until the bucket holds less than `limit` bytes, and returns its size a few collections later."""
    wait_for(
        lambda: cluster.bucket_bytes() < limit,
        lambda: f"the bucket to shrink from {cluster.bucket_bytes():,} to {limit:,.0f} bytes",
        COLLECT_SECONDS / 2,
    )
    time.sleep(3 * COLLECT_SECONDS)
    return cluster.bucket_bytes()
