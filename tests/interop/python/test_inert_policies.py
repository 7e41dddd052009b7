"""The policies that Folio only stores and returns, so that set-up scripts run."""

import json
from typing import Any

import pytest

from support.admin import Admin, Response, topic_path
from support.messages import wait_until

BUCKET = {"managedLedgerOffloadDriver": "aws-s3", "s3ManagedLedgerOffloadBucket": "archive"}
OFFLOAD_DEFAULTS = {
    "offloadersDirectory": "./offloaders",
    "managedLedgerOffloadMaxThreads": 2,
    "managedLedgerOffloadReadThreads": 2,
    "managedLedgerOffloadPrefetchRounds": 1,
    "managedLedgerExtraConfigurations": {},
    "s3ManagedLedgerOffloadMaxBlockSizeInBytes": 64 << 20,
    "s3ManagedLedgerOffloadReadBufferSizeInBytes": 1 << 20,
    "s3ManagedLedgerOffloadRoleSessionName": "pulsar-s3-offload",
    "gcsManagedLedgerOffloadMaxBlockSizeInBytes": 128 << 20,
    "gcsManagedLedgerOffloadReadBufferSizeInBytes": 1 << 20,
    "s3Driver": False,
    "gcsDriver": False,
    "fileSystemDriver": False,
}
QUORUMS = {"bookkeeperEnsemble": 1, "bookkeeperWriteQuorum": 1, "bookkeeperAckQuorum": 1}


@pytest.fixture
def namespace(admin: Admin, name: str) -> str:
    """The route of a new namespace."""
    admin.change("PUT", f"namespaces/public/{name}", "{}")
    return f"namespaces/public/{name}"


@pytest.mark.parametrize(
    ("policy", "field", "value", "returned", "invalid", "status"),
    [
        (
            "persistence",
            "persistence",
            QUORUMS,
            QUORUMS | {"managedLedgerMaxMarkDeleteRate": -1.0},
            [QUORUMS | {"bookkeeperWriteQuorum": 2}, QUORUMS | {"bookkeeperAckQuorum": 0}, {"bookkeeperEnsemble": 6}],
            400,
        ),
        (
            "offloadPolicies",
            "offload_policies",
            BUCKET,
            OFFLOAD_DEFAULTS | BUCKET | {"s3Driver": True},
            [None, {}, BUCKET | {"managedLedgerOffloadDriver": "tape"}, {"managedLedgerOffloadDriver": "aws-s3"}],
            412,
        ),
        ("deduplicationSnapshotInterval", "deduplicationSnapshotIntervalSeconds", 5, 5, [-1], 412),
    ],
)
def test_namespaces_and_topics(
    admin: Admin,
    namespace: str,
    name: str,
    policy: str,
    field: str,
    value: object,
    returned: object,
    invalid: list[object],
    status: int,
) -> None:
    of_topic = topic_path(f"persistent://public/{name}/orders", policy)
    admin.change("PUT", of_topic.removesuffix(f"/{policy}"))
    for path in (of_topic, f"{namespace}/{policy}"):
        assert [admin.request("POST", path, json.dumps(body)).status for body in invalid] == [status] * len(invalid)
        assert admin.get(path) is None
        admin.change("POST", path, json.dumps(value))
    wait_until(lambda: admin.get(of_topic) == returned, "the topic has the policy")
    document: Any = admin.get(namespace)
    assert admin.get(f"{namespace}/{policy}") == document[field] == returned
    admin.change("DELETE", of_topic)
    wait_until(lambda: admin.get(of_topic) is None, "the topic's policy is removed")


def test_bookie_affinity(admin: Admin, namespace: str) -> None:
    path, groups = f"{namespace}/persistence/bookieAffinity", {"bookkeeperAffinityGroupPrimary": "fast"}
    admin.change("POST", path, json.dumps(groups))
    assert admin.get(path) == groups
    admin.change("DELETE", path)
    assert admin.get(path) is None


def test_thresholds_are_part_of_the_offload_policies(admin: Admin, namespace: str) -> None:
    paths = [f"{namespace}/offload{name}" for name in ("Threshold", "ThresholdInSeconds", "DeletionLagMs")]
    assert [admin.get(path) for path in paths] == [-1, -1, None]
    responses = [admin.request("PUT", path, str(value)) for value, path in enumerate(paths, 1)]
    assert responses == [Response(204, ""), Response(200, ""), Response(204, "")]
    assert [admin.get(path) for path in paths] == [1, 2, 3]
    admin.change("DELETE", paths[2])
    thresholds = {"managedLedgerOffloadThresholdInBytes": 1, "managedLedgerOffloadThresholdInSeconds": 2}
    assert admin.get(f"{namespace}/offloadPolicies") == OFFLOAD_DEFAULTS | thresholds
    admin.change(
        "POST", f"{namespace}/offloadPolicies", json.dumps(BUCKET | {"managedLedgerOffloadThresholdInBytes": 9})
    )
    assert [admin.get(path) for path in paths] == [9, -1, None]
    admin.change("DELETE", f"{namespace}/removeOffloadPolicies")
    assert [admin.get(path) for path in (paths[0], f"{namespace}/offloadPolicies")] == [-1, None]
