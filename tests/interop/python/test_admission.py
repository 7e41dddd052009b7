"""The policies that decide which topics, subscriptions, clients and messages are accepted."""

import json
import os
import shlex
import signal
from dataclasses import dataclass
from pathlib import Path

import pulsar
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from support.admin import Admin, topic_path
from support.messages import SHARED, connect, payloads, receive, wait_until
from support.server import Server


@dataclass(frozen=True)
class Namespace:
    admin: Admin
    name: str

    def topic(self, local: str = "t") -> str:
        return f"persistent://{self.name}/{local}"

    def set(self, policy: str, value: object) -> None:
        path = f"namespaces/{self.name}/{policy}"
        self.admin.change("POST", path, json.dumps(value))
        assert self.admin.get(path) == value

    def set_on_topic(self, policy: str, value: object) -> None:
        """Sets a policy of the topic `t`, and waits until it is read back."""
        path = topic_path(self.topic(), policy)
        self.admin.change("POST", path, json.dumps(value))
        wait_until(lambda: self.admin.request("GET", path).json() == value, f"{policy} is set")


@pytest.fixture
def namespace(admin: Admin, name: str) -> Namespace:
    admin.change("PUT", f"namespaces/public/{name}")
    return Namespace(admin, f"public/{name}")


def test_missing_namespaces_are_refused(session_server: Server | None, tmp_path: Path) -> None:
    if session_server is None:
        pytest.skip("an external server cannot be configured")
    # Pulsar ignores the setting, and always refuses.
    command = [*shlex.split(os.environ["SERVER_COMMAND"]), "--set", "autoNamespaceCreationEnabled=false"]
    server = Server(command, tmp_path)
    try:
        server.ensure_running()
        admin = Admin(server.http_url)
        with connect(server.url) as client:
            for topic in ("persistent://pubic/defualt/t", "non-persistent://public/defualt/t"):
                with pytest.raises(pulsar.TopicNotFound):
                    client.create_producer(topic)
                with pytest.raises(pulsar.TopicNotFound):
                    client.subscribe(topic, "s")
                with pytest.raises(pulsar.TopicNotFound):
                    client.create_reader(topic, pulsar.MessageId.earliest)
                assert admin.request("PUT", topic_path(topic, "partitions"), "2").status == 404
            client.create_producer("t").send(b"a")
        assert admin.request("GET", "tenants/pubic").status == 404
    finally:
        server.stop(signal.SIGKILL)


def test_topics_are_not_created_if_that_is_disabled(client: pulsar.Client, namespace: Namespace) -> None:
    namespace.set("autoTopicCreation", {"allowAutoTopicCreation": False, "topicType": "non-partitioned"})
    topic, admin = namespace.topic(), namespace.admin
    with pytest.raises(pulsar.TopicNotFound):
        client.create_producer(topic)
    with pytest.raises(pulsar.TopicNotFound):
        client.subscribe(topic, "s")
    assert admin.request("GET", topic_path(topic, "partitions") + "?checkAllowAutoCreation=true").status == 404
    assert admin.request("PUT", topic_path(topic, "subscription/s")).status == 412
    admin.change("PUT", f"persistent/{namespace.name}/t")
    client.create_producer(topic).send(b"a")


def test_topics_are_created_with_partitions(client: pulsar.Client, namespace: Namespace) -> None:
    policy = {"allowAutoTopicCreation": True, "topicType": "partitioned", "defaultNumPartitions": 2}
    namespace.set("autoTopicCreation", policy)
    consumer = client.subscribe(namespace.topic(), "s")
    client.create_producer(namespace.topic()).send(b"a")
    assert payloads(receive(consumer, 1)) == [b"a"]
    with connect(namespace.admin.url) as over_http:
        over_http.create_producer(namespace.topic("http"))
    client.create_producer(namespace.topic("t-s-DLQ"))
    assert [namespace.admin.partitions(namespace.topic(local)) for local in ("t", "http", "t-s-DLQ")] == [2, 2, 0]


def test_limit_on_topics(client: pulsar.Client, namespace: Namespace) -> None:
    namespace.set("maxTopicsPerNamespace", 3)
    admin = namespace.admin
    admin.create_partitions(namespace.topic("p"), 2)
    assert admin.request("PUT", topic_path(namespace.topic("q"), "partitions"), "2").status == 412
    client.create_producer(namespace.topic("a"))
    with pytest.raises(pulsar.NotAllowedError):
        client.create_producer(namespace.topic("b"))
    assert admin.request("PUT", f"persistent/{namespace.name}/b").status == 409


def test_limit_on_producers(client: pulsar.Client, namespace: Namespace) -> None:
    namespace.set("maxProducersPerTopic", 1)
    first = client.create_producer(namespace.topic())
    with pytest.raises(pulsar.ProducerBusy):
        client.create_producer(namespace.topic())
    namespace.set_on_topic("maxProducers", 2)
    client.create_producer(namespace.topic()).send(b"a")
    first.send(b"b")


def test_limits_on_consumers(client: pulsar.Client, namespace: Namespace) -> None:
    namespace.set("maxConsumersPerSubscription", 1)
    namespace.set("maxConsumersPerTopic", 2)
    consumers = []
    for accepted, refused in ("aa", "bc"):
        consumers.append(client.subscribe(namespace.topic(), accepted, SHARED))
        with pytest.raises(pulsar.ConsumerBusy):
            client.subscribe(namespace.topic(), refused, SHARED)
    consumers[0].close()
    client.subscribe(namespace.topic(), "c", SHARED)


def test_limit_on_subscriptions(client: pulsar.Client, namespace: Namespace) -> None:
    namespace.set("maxSubscriptionsPerTopic", 1)
    client.subscribe(namespace.topic(), "a").close()
    with pytest.raises(pulsar.NotAllowedError):
        client.subscribe(namespace.topic(), "b")
    with pytest.raises(pulsar.NotAllowedError):
        client.create_reader(namespace.topic(), pulsar.MessageId.earliest)
    assert namespace.admin.request("PUT", topic_path(namespace.topic(), "subscription/b")).status == 409
    client.subscribe(namespace.topic(), "a")


def test_enabled_subscription_types(client: pulsar.Client, namespace: Namespace) -> None:
    namespace.set("subscriptionTypesEnabled", ["Shared"])
    with pytest.raises(pulsar.NotAllowedError):
        client.subscribe(namespace.topic(), "s")
    client.subscribe(namespace.topic(), "s", SHARED)


def test_subscribe_rate(url: str, namespace: Namespace) -> None:
    def subscribe() -> None:
        # The first consumer of each client has the same ID.
        with connect(url) as client:
            client.subscribe(namespace.topic(), "s", SHARED, consumer_name="same")

    namespace.set("subscribeRate", {"subscribeThrottlingRatePerConsumer": 2, "ratePeriodInSecond": 3600})
    subscribe()
    subscribe()
    with pytest.raises(pulsar.NotAllowedError):
        subscribe()


def test_encryption_becomes_required(client: pulsar.Client, namespace: Namespace, tmp_path: Path) -> None:
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048).public_key()
    public = tmp_path / "public.pem"
    public.write_bytes(key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo))
    keys = pulsar.CryptoKeyReader(str(public), str(public))
    plain = client.create_producer(namespace.topic())
    encrypting = client.create_producer(namespace.topic(), encryption_key="k", crypto_key_reader=keys)
    namespace.set("encryptionRequired", True)
    wait_until(lambda: not plain.is_connected(), "the producer without a key is closed")
    encrypting.send(b"secret")
