"""The policies for unacknowledged and delayed messages, relative rates, and the replication of a topic."""

import json
from datetime import timedelta

import pulsar
import pytest

from support.admin import Admin, topic_path
from support.messages import assert_no_message, numbered, payloads, receive, wait_until


def set_policy(admin: Admin, path: str, value: object) -> None:
    """Sets a policy and waits until it is returned, because Pulsar applies those of topics later."""
    admin.change("POST", path, json.dumps(value))
    wait_until(lambda: admin.get(path) == value, f"{path} is set")


def delays(active: bool, max_ms: int) -> dict[str, object]:
    return {"active": active, "tickTime": 100, "maxDeliveryDelayInMillis": max_ms}


@pytest.mark.parametrize("unit", ["Consumer", "Subscription"])
def test_unacked_limit(client: pulsar.Client, admin: Admin, topic: str, unit: str) -> None:
    producer = client.create_producer(topic)
    set_policy(admin, topic_path(topic, f"maxUnackedMessagesOn{unit}"), 3)
    consumer = client.subscribe(topic, "s", pulsar.ConsumerType.Shared, receiver_queue_size=1)
    for value in numbered(20):
        producer.send(value)
    received = receive(consumer, 3)
    # The read that reaches a subscription's limit may exceed it.
    with pytest.raises(pulsar.Timeout):
        for _ in range(5):
            received.append(consumer.receive(200))
    for message in received:
        consumer.acknowledge(message)
    assert payloads(receive(consumer, 1)) == [numbered(20)[len(received)]]


def test_delayed_delivery_policy(client: pulsar.Client, admin: Admin, topic: str) -> None:
    consumer = client.subscribe(topic, "s", pulsar.ConsumerType.Shared)
    producer, path = client.create_producer(topic), topic_path(topic, "delayedDelivery")
    set_policy(admin, path, delays(False, 0))
    producer.send(b"not delayed", deliver_after=timedelta(hours=1))
    assert payloads(receive(consumer, 1)) == [b"not delayed"]
    set_policy(admin, path, delays(True, 600_000))
    producer.send(b"delayed", deliver_after=timedelta(minutes=5))
    assert_no_message(consumer)


def test_namespace_policies_are_inherited(admin: Admin, name: str) -> None:
    namespace, topic = f"namespaces/public/{name}", f"persistent://public/{name}/orders"
    policies = {
        "max_unacked_messages_per_consumer": 5,
        "max_unacked_messages_per_subscription": 6,
        "delayed_delivery_policies": delays(True, 7),
    }
    admin.change("PUT", namespace, json.dumps({**policies, "replication_clusters": ["standalone"]}))
    admin.create_partitions(topic, 2)
    document = admin.get(namespace)
    assert isinstance(document, dict) and {field: document[field] for field in policies} == policies
    routes = ["maxUnackedMessagesOnConsumer", "maxUnackedMessagesOnSubscription", "delayedDelivery"]
    for route, value in zip(routes, policies.values()):
        assert admin.get(topic_path(topic, route)) is None
        assert admin.get(topic_path(topic, route) + "?applied=true") == value


@pytest.mark.parametrize("route", ["dispatchRate", "subscriptionDispatchRate", "replicatorDispatchRate"])
def test_relative_rate(client: pulsar.Client, admin: Admin, topic: str, route: str) -> None:
    consumer, producer = client.subscribe(topic, "s"), client.create_producer(topic)
    rate = {
        "dispatchThrottlingRateInMsg": 100,
        "dispatchThrottlingRateInByte": -1,
        "ratePeriodInSecond": 1,
        "relativeToPublishRate": True,
    }
    set_policy(admin, topic_path(topic, route), rate)
    producer.send(b"x")
    assert payloads(receive(consumer, 1)) == [b"x"]


def test_replication_clusters_of_a_topic(admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 2)
    path = topic_path(topic, "replication")
    assert (admin.get(path), admin.get(f"{path}?applied=true")) == (None, ["standalone"])
    for clusters, status in [([], 412), (["missing"], 412), (["standalone", "missing"], 403)]:
        assert admin.request("POST", path, json.dumps(clusters)).status == status
    assert admin.request("POST", topic_path(f"{topic}-partition-0", "replication"), '["standalone"]').status == 412
    set_policy(admin, path, ["standalone"])
    admin.change("DELETE", path)
    wait_until(lambda: admin.get(path) is None, "the list is removed")
