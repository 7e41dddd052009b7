"""Admin requests as scripts, editors and newer clients write them."""

import json

import pytest

from support.admin import Admin, topic_path

RETENTION = {"retentionTimeInMinutes": 60, "retentionSizeInMB": 100}


@pytest.mark.parametrize(
    "body",
    [
        json.dumps(RETENTION),
        json.dumps({key: str(value) for key, value in RETENTION.items()}),
        json.dumps({key: float(value) for key, value in RETENTION.items()}),
        json.dumps({**RETENTION, "newerLimit": -1}),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_retention_is_read_in_any_form(admin: Admin, name: str, body: str, encoding: str) -> None:
    admin.change("PUT", f"namespaces/public/{name}")
    # `http.client` encodes a string as Latin-1.
    admin.change("POST", f"namespaces/public/{name}/retention", body.encode(encoding).decode("latin-1"))
    assert admin.get(f"namespaces/public/{name}/retention") == RETENTION


def test_values_and_flags_are_converted(admin: Admin, topic: str) -> None:
    admin.change("PUT", topic_path(topic, "partitions"), '"3"')
    assert admin.partitions(topic) == 3
    admin.change("PUT", topic_path(topic, "properties"), '{"build": 7, "live": true, "version": 1.10}')
    assert admin.get(topic_path(topic, "properties")) == {"build": "7", "live": "true", "version": "1.10"}
    assert admin.get(topic_path(topic, "retention?applied=True")) is not None
    admin.change("DELETE", topic_path(topic, "partitions?force=True"))


def test_unknown_defaults_are_ignored(admin: Admin, name: str) -> None:
    newer = {"newerFlag": True, "newerLimit": -1, "newerMode": "Standard"}
    assert admin.request("PUT", f"clusters/{name}", json.dumps(newer)).status == 200
    admin.change("DELETE", f"clusters/{name}")
    admin.change("PUT", f"tenants/{name}", json.dumps({**newer, "allowedClusters": ["standalone"]}))
    policies = {**newer, "is_allow_auto_update_schema_with_replicator": True}
    admin.change("PUT", f"namespaces/{name}/a", json.dumps(policies))
    assert admin.get(f"namespaces/{name}") == [f"{name}/a"]
