"""The deletion of inactive topics and subscriptions, on a server of its own that checks often.

A subscription expires after a minute at the earliest, so that test runs only if `SLOW_TESTS` is set.
"""

import contextlib
import json
import os
import re
import shlex
import signal
import time
from collections.abc import Iterator
from typing import Any

import pulsar
import pytest

from support.admin import Admin, topic_path
from support.messages import payloads, read_available, receive, wait_until
from support.server import Server

SETTINGS = [
    # Without this, Pulsar also ignores the policies.
    "brokerDeleteInactiveTopicsEnabled=true",
    "brokerDeleteInactiveTopicsMaxInactiveDurationSeconds=3600",
    "brokerDeleteInactiveTopicsFrequencySeconds=1",
    "brokerDeleteInactivePartitionedTopicMetadataEnabled=true",
    "subscriptionExpiryCheckIntervalInMinutes=1",
    "defaultRetentionTimeInMinutes=0",
    "defaultRetentionSizeInMB=0",
]


@pytest.fixture(scope="module")
def session_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    if not os.environ.get("SERVER_COMMAND"):
        pytest.skip("an external server cannot be configured")
    options = [word for setting in SETTINGS for word in ("--set", setting)]
    server = Server([*shlex.split(os.environ["SERVER_COMMAND"]), *options], tmp_path_factory.mktemp("expiry"))
    yield server
    server.stop(signal.SIGKILL)


def inactive(mode: str) -> dict[str, object]:
    return {
        "inactiveTopicDeleteMode": f"delete_when_{mode}",
        "maxInactiveDurationSeconds": 1,
        "deleteWhileInactive": True,
    }


def test_inactive_topics(admin: Admin, client: pulsar.Client, name: str) -> None:
    modes = {f"public/{name}-{mode}": mode for mode in ("no_subscriptions", "subscriptions_caught_up")}
    for namespace in modes:
        admin.change("PUT", f"namespaces/{namespace}", "{}")
        prefix = f"persistent://{namespace}"
        admin.create_partitions(f"{prefix}/wide", 2)
        for local in ("backlog", "caught-up"):
            client.subscribe(f"{prefix}/{local}", "s").close()
        for local in ("backlog", "unread", "retained", "exempt", "wide"):
            producer = client.create_producer(f"{prefix}/{local}")
            producer.send(b"message")
            producer.close()
        retention = '{"retentionTimeInMinutes": 60, "retentionSizeInMB": -1}'
        admin.change("POST", topic_path(f"{prefix}/retained", "retention"), retention)
        disabled = inactive("no_subscriptions") | {"deleteWhileInactive": False}
        admin.change("POST", topic_path(f"{prefix}/exempt", "inactiveTopicPolicies"), json.dumps(disabled))
    connected = [client.create_producer(f"persistent://{namespace}/connected") for namespace in modes]
    for namespace, mode in modes.items():
        admin.change("POST", f"namespaces/{namespace}/inactiveTopicPolicies", json.dumps(inactive(mode)))

    def remaining(namespace: str) -> set[str]:
        lists: Any = [admin.get(f"persistent/{namespace}{route}") for route in ("", "/partitioned")]
        return {topic.rsplit("/", 1)[1] for topics in lists for topic in topics if "/__" not in topic}

    kept = {"backlog", "retained", "exempt", "connected"}
    expected = [kept | {"caught-up"}, kept]
    with contextlib.suppress(AssertionError):
        wait_until(lambda: list(map(remaining, modes)) == expected, "the topics are deleted")
    assert list(map(remaining, modes)) == expected
    for (namespace, mode), producer in zip(modes.items(), connected, strict=True):
        document: Any = admin.get(f"namespaces/{namespace}")
        applied = admin.get(f"persistent/{namespace}/backlog/inactiveTopicPolicies?applied=true")
        assert document["inactive_topic_policies"] == applied == inactive(mode)
        producer.send(b"message")
        assert payloads(receive(client.subscribe(f"persistent://{namespace}/backlog", "s"), 1)) == [b"message"]
        reader = client.create_reader(f"persistent://{namespace}/retained", pulsar.MessageId.earliest)
        assert read_available(reader) == [b"message"]


@pytest.mark.skipif("ci/pulsar" in os.environ.get("SERVER_COMMAND", ""), reason="Pulsar keeps deleting the topic")
def test_a_pattern_consumer_keeps_its_topic_until_it_closes(admin: Admin, client: pulsar.Client, name: str) -> None:
    namespace = f"public/{name}"
    topic = f"persistent://{namespace}/orders"
    admin.change("PUT", f"namespaces/{namespace}", "{}")
    client.subscribe(topic, "away").close()
    consumer = client.subscribe(re.compile(f"persistent://{namespace}/ord.*"), "s")

    # This topic becomes inactive later, so its deletion shows that the other one has been due.
    admin.change("PUT", f"persistent/{namespace}/unused")
    policy = json.dumps(inactive("subscriptions_caught_up"))
    admin.change("POST", f"namespaces/{namespace}/inactiveTopicPolicies", policy)
    wait_until(lambda: admin.get(f"persistent/{namespace}") == [topic], "only the unused topic is deleted")

    # A topic that the consumer had created again would lack the other subscription.
    assert admin.get(topic_path(topic, "subscriptions")) == ["away", "s"]
    admin.change("DELETE", topic_path(topic, "subscription/away"))

    producer = client.create_producer(topic)
    producer.send(b"message")
    producer.close()
    messages = receive(consumer, 1)
    assert payloads(messages) == [b"message"]

    consumer.acknowledge(messages[0])
    consumer.close()
    wait_until(lambda: admin.get(f"persistent/{namespace}") == [], "the topic is deleted")


def test_subscription_expiry_routes(admin: Admin, name: str) -> None:
    namespace, topic = f"namespaces/public/{name}", f"persistent/public/{name}/orders"
    admin.change("PUT", namespace, '{"subscription_expiration_time_minutes": 5}')
    admin.change("PUT", topic)
    of_namespace, of_topic = (f"{owner}/subscriptionExpirationTime" for owner in (namespace, topic))
    assert admin.request("POST", of_namespace, "-1").status == 412
    assert [admin.get(path) for path in (of_namespace, of_topic, f"{of_topic}?applied=true")] == [5, None, 5]
    admin.change("POST", f"{of_topic}?subscriptionExpirationTime=7")
    wait_until(lambda: admin.get(of_topic) == 7, "the topic has the policy")
    for path in (of_namespace, of_topic):
        admin.change("DELETE", path)
    wait_until(lambda: admin.get(f"{of_topic}?applied=true") == 0, "the server's default applies")


@pytest.mark.skipif(not os.environ.get("SLOW_TESTS"), reason="SLOW_TESTS is not set")
@pytest.mark.timeout(300)
def test_subscription_expiry(admin: Admin, client: pulsar.Client, name: str) -> None:
    admin.change("PUT", f"namespaces/public/{name}", '{"subscription_expiration_time_minutes": 1}')
    topic, exempt = (f"persistent://public/{name}/{local}" for local in ("orders", "exempt"))
    client.subscribe(exempt, "left").close()
    admin.change("POST", topic_path(exempt, "subscriptionExpirationTime?subscriptionExpirationTime=0"))
    connected = client.subscribe(topic, "connected")
    started = time.monotonic()
    client.subscribe(topic, "left").close()
    client.create_producer(topic).send(b"message")
    while admin.get(topic_path(topic, "subscriptions")) != ["connected"]:
        time.sleep(1)
    assert time.monotonic() - started >= 60
    assert admin.get(topic_path(exempt, "subscriptions")) == ["left"]
    assert payloads(receive(connected, 1)) == [b"message"]
