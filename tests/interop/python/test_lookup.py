"""Health, lookup and topic names."""

import pulsar
import pytest

from support.admin import Admin, Response
from support.forwarder import forward
from support.messages import connect, numbered, payloads, receive, send


def test_health(admin: Admin) -> None:
    assert admin.request("GET", "brokers/health") == Response(200, "ok")


def test_unknown_route(admin: Admin) -> None:
    assert admin.request("GET", "no-such-route").status == 404


def test_non_partitioned_topic_is_its_only_partition(client: pulsar.Client, name: str, topic: str) -> None:
    assert client.get_topic_partitions(name) == [topic]


def test_all_traffic_goes_through_a_mapped_port(url: str, topic: str) -> None:
    with forward(url) as forwarder, connect(forwarder.url) as client:
        consumer = client.subscribe(topic, "s")
        send(client.create_producer(topic), numbered(5))
        assert payloads(receive(consumer, 5)) == numbered(5)
        # A client that followed the lookup to the server's own address would bypass the forwarder.
        for value in numbered(5):
            assert any(value in record for record in forwarder.to_server)
            assert any(value in record for record in forwarder.to_client)


def test_clients_reconnect_through_a_mapped_port(url: str, topic: str) -> None:
    with forward(url) as forwarder, connect(forwarder.url) as client:
        consumer = client.subscribe(topic, "s")
        producer = client.create_producer(topic)
        forwarder.drop_connections()
        producer.send(b"after the drop")
        assert payloads(receive(consumer, 1)) == [b"after the drop"]
        assert any(b"after the drop" in record for record in forwarder.to_client)


def test_short_and_full_names_are_one_topic(client: pulsar.Client, name: str, topic: str) -> None:
    spellings = [name, f"public/default/{name}", topic]
    consumer = client.subscribe(name, "s")
    for spelling in spellings:
        client.create_producer(spelling).send(spelling.encode())
    messages = receive(consumer, 3)
    assert payloads(messages) == [spelling.encode() for spelling in spellings]
    assert {message.topic_name() for message in messages} == {topic}


def test_name_with_special_characters(client: pulsar.Client, admin: Admin, topic: str) -> None:
    special = f"{topic} a:b%c=é"
    admin.create_partitions(special, 1)
    consumer = client.subscribe(special, "s")
    client.create_producer(special).send(b"x")
    [message] = receive(consumer, 1)
    assert (message.data(), message.topic_name()) == (b"x", f"{special}-partition-0")


@pytest.mark.parametrize(
    "invalid", ["", "a/b", "other://public/default/t", "persistent://public/t", "persistent://public/default/"]
)
def test_invalid_name(client: pulsar.Client, invalid: str) -> None:
    """The client rejects these names itself, so this only shows what a user sees."""
    with pytest.raises(pulsar.InvalidTopicName):
        client.create_producer(invalid)
    with pytest.raises(pulsar.InvalidTopicName):
        client.subscribe(invalid, "s")
