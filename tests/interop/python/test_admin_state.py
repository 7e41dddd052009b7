"""Properties, truncation, the local cluster's data, and the times and metrics that monitoring tools read."""

import json
import time
import urllib.request
from typing import Any

import pulsar
import pytest

from support.admin import Admin, Response, topic_path
from support.messages import assert_no_message, numbered, payloads, read_available, receive, send


def stats(admin: Admin, topic: str, route: str = "stats") -> Any:
    return admin.get(topic_path(topic, route))


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def test_namespace_properties(admin: Admin, name: str) -> None:
    namespace = f"namespaces/public/{name}"
    assert admin.request("GET", f"{namespace}/properties").status == 404
    admin.change("PUT", namespace, '{"properties": {"a": "1"}}')
    admin.change("PUT", f"{namespace}/properties", '{"b": "2"}')
    admin.change("PUT", f"{namespace}/property/c/x%20y+z")
    assert admin.request("GET", f"{namespace}/property/c") == Response(200, "x y+z")
    assert admin.request("DELETE", f"{namespace}/property/b") == Response(200, "2")
    assert admin.request("GET", f"{namespace}/property/b") == Response(200, "")
    policies: Any = admin.get(namespace)
    assert admin.get(f"{namespace}/properties") == policies["properties"] == {"a": "1", "c": "x y+z"}
    admin.change("DELETE", f"{namespace}/properties")
    assert admin.get(f"{namespace}/properties") == {}


def test_subscription_properties(admin: Admin, topic: str) -> None:
    def path(suffix: str) -> str:
        return topic_path(topic + suffix, "subscription/s/properties")

    admin.create_partitions(topic, 2)
    assert [admin.request(method, path(""), "{}").status for method in ("PUT", "GET")] == [404, 404]
    creation = '{"ledgerId": -1, "entryId": -1, "properties": {"a": "1"}}'
    admin.change("PUT", topic_path(topic, "subscription/s"), creation)
    admin.change("PUT", path("-partition-1"), '{"b": "2"}')
    admin.change("POST", topic_path(topic, "partitions"), "3")
    admin.change("POST", topic_path(topic, "subscription/s/resetcursor/0"))
    admin.change("PUT", topic_path(topic, "unload"))
    assert [admin.get(path(f"-partition-{index}")) for index in range(3)] == [{"a": "1"}, {"b": "2"}, {"a": "1"}]
    assert admin.get(path("")) == {"a": "1", "b": "2"}
    assert stats(admin, f"{topic}-partition-1")["subscriptions"]["s"]["subscriptionProperties"] == {"b": "2"}
    admin.change("PUT", path(""), "{}")
    assert admin.get(path("")) == {}


def test_truncate_keeps_only_the_current_ledger(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.change("PUT", topic_path(topic, "subscription/s"))
    producer = client.create_producer(topic)
    send(producer, numbered(3))
    producer.close()
    admin.change("PUT", topic_path(topic, "unload"))
    producer = client.create_producer(topic)
    producer.send(b"current")
    admin.change("DELETE", topic_path(topic, "truncate"))
    assert read_available(client.create_reader(topic, pulsar.MessageId.earliest)) == [b"current"]
    consumer = client.subscribe(topic, "s")
    producer.send(b"later")
    assert payloads(receive(consumer, 1)) == [b"later"]
    assert_no_message(consumer)


def test_update_of_the_local_cluster(admin: Admin) -> None:
    before: Any = admin.get("clusters/standalone")
    url = "https://example.com:8443"
    try:
        assert admin.request("POST", "clusters/standalone", json.dumps({**before, "serviceUrlTls": url})).status == 200
        after: Any = admin.get("clusters/standalone")
        assert (after["serviceUrlTls"], after["brokerServiceUrl"]) == (url, before["brokerServiceUrl"])
    finally:
        admin.request("POST", "clusters/standalone", json.dumps(before))


def test_times_of_creation_publish_and_flow(client: pulsar.Client, admin: Admin, topic: str) -> None:
    start = now_ms()
    admin.change("PUT", topic_path(topic, "subscription/s"))
    unused = stats(admin, topic)
    assert start <= unused["topicCreationTimeStamp"] <= now_ms()
    assert (unused["lastPublishTimeStamp"], unused["subscriptions"]["s"]["lastConsumedFlowTimestamp"]) == (0, 0)

    start = now_ms()
    consumer, producer = client.subscribe(topic, "s"), client.create_producer(topic)
    producer.send(b"message")
    [message] = receive(consumer, 1)
    used = stats(admin, topic)
    subscription = used["subscriptions"]["s"]
    flows = [each["lastConsumedFlowTimestamp"] for each in (subscription, *subscription["consumers"])]
    assert all(start <= time_ms <= now_ms() for time_ms in (used["lastPublishTimeStamp"], *flows))

    consumer.close()
    producer.close()
    admin.change("PUT", topic_path(topic, "unload"))
    reopened = stats(admin, topic)
    assert reopened["topicCreationTimeStamp"] == unused["topicCreationTimeStamp"]
    assert reopened["lastPublishTimeStamp"] == message.publish_timestamp()


def test_dashboards_find_their_metrics(client: pulsar.Client, admin: Admin, topic: str) -> None:
    consumer, producer = client.subscribe(topic, "s"), client.create_producer(topic)
    producer.send(b"message")
    receive(consumer, 1)
    sizes = ["128", "512", "1_kb", "2_kb", "4_kb", "16_kb", "100_kb", "1_mb", "overflow"]
    latencies = ["0_5", "1", "5", "10", "20", "50", "100", "200", "1000"]
    expected = {
        *(f"entry_size_le_{size}" for size in sizes),
        *(f"storage_write_latency_le_{latency}" for latency in latencies),
        *(f"{histogram}_{name}" for histogram in ("entry_size", "storage_write_latency") for name in ("count", "sum")),
        *("storage_write_latency_overflow", "storage_write_rate", "storage_read_rate"),
        "subscription_msg_rate_redeliver",
    }
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{admin.url}/metrics/") as response:
        lines = response.read().decode().splitlines()
    labels = f'{{cluster="standalone",namespace="public/default",topic="{topic}"'
    assert expected <= {line.partition(labels)[0].removeprefix("pulsar_") for line in lines if labels in line}


@pytest.mark.timeout(120)
def test_statistics_of_all_open_topics(client: pulsar.Client, admin: Admin, topic: str) -> None:
    consumer, producer = client.subscribe(topic, "s", consumer_name="worker"), client.create_producer(topic)
    send(producer, numbered(2))
    receive(consumer, 2)

    def listed() -> list[tuple[object, ...]]:
        namespaces: Any = admin.get("broker-stats/topics")
        bundles = namespaces.get("public/default", {}).values()
        found = [bundle["persistent"][topic] for bundle in bundles if topic in bundle.get("persistent", {})]
        return [
            (each["producerCount"], each["msgInCount"], each["msgOutCount"], each["subscriptions"]["s"]["msgBacklog"])
            for each in found
        ]

    # Pulsar renders this response once a minute.
    deadline = time.monotonic() + 90
    while listed() != [(1, 2, 2, 2)] and time.monotonic() < deadline:
        time.sleep(0.2)
    assert listed() == [(1, 2, 2, 2)]
