"""Partitioned topics and their admin routes."""

import pulsar
import pytest

from support.admin import Admin, topic_path
from support.messages import EARLIEST, assert_no_message, numbered, payloads, receive, send


def test_create_and_read(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 3)
    assert admin.partitions(topic) == 3
    assert admin.partitions(f"{topic}-partition-0") == 0
    assert client.get_topic_partitions(topic) == [f"{topic}-partition-{index}" for index in range(3)]


def test_each_key_stays_in_order_on_one_partition(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 3)
    consumer = client.subscribe(topic, "s")
    values, keys = numbered(120), [f"key-{index % 20}" for index in range(120)]
    send(client.create_producer(topic), values, keys)
    messages = receive(consumer, 120)
    assert {message.topic_name() for message in messages} == set(client.get_topic_partitions(topic))
    for index in range(20):
        of_key = [message for message in messages if message.partition_key() == keys[index]]
        assert payloads(of_key) == values[index::20]
        assert len({message.topic_name() for message in of_key}) == 1


def test_partition_is_addressable_by_name(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 2)
    whole = client.subscribe(topic, "whole")
    other = client.subscribe(f"{topic}-partition-0", "other")
    client.create_producer(f"{topic}-partition-1").send(b"x")
    [message] = receive(whole, 1)
    assert (message.data(), message.topic_name()) == (b"x", f"{topic}-partition-1")
    assert message.message_id().partition() == 1
    assert_no_message(other)


def test_partition_beyond_the_count(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 2)
    assert admin.request("GET", topic_path(f"{topic}-partition-2", "partitions")).status == 404
    with pytest.raises(pulsar.TopicNotFound):
        client.create_producer(f"{topic}-partition-2")


def test_grow(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 2)
    admin.change("POST", topic_path(topic, "partitions"), "2")
    admin.change("POST", topic_path(topic, "partitions"), "4")
    assert admin.partitions(topic) == 4
    assert len(client.get_topic_partitions(topic)) == 4


def test_new_partitions_get_the_existing_subscriptions(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 2)
    client.subscribe(topic, "s").close()
    admin.change("POST", topic_path(topic, "partitions"), "3")
    client.create_producer(f"{topic}-partition-2").send(b"x")
    assert payloads(receive(client.subscribe(topic, "s"), 1)) == [b"x"]


@pytest.mark.parametrize(("body", "status"), [("2", 422), ("0", 422), ("-1", 422), ("x", 400), ("", 400)])
def test_grow_with_invalid_count(admin: Admin, topic: str, body: str, status: int) -> None:
    admin.create_partitions(topic, 3)
    assert admin.request("POST", topic_path(topic, "partitions"), body).status == status
    assert admin.partitions(topic) == 3


@pytest.mark.parametrize(("body", "status"), [("0", 406), ("-1", 406), ("x", 400), ("{}", 400), ("", 400)])
def test_create_with_invalid_count(admin: Admin, topic: str, body: str, status: int) -> None:
    assert admin.request("PUT", topic_path(topic, "partitions"), body).status == status
    assert admin.request("GET", topic_path(topic, "partitions")).status == 404


def test_create_with_the_name_of_a_partition(admin: Admin, topic: str) -> None:
    assert admin.request("PUT", topic_path(f"{topic}-partition-0", "partitions"), "2").status == 412


def test_create_twice(admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 2)
    response = admin.request("PUT", topic_path(topic, "partitions"), "3")
    error = response.json()
    assert response.status == 409
    assert isinstance(error, dict) and "already exists" in error["reason"]
    assert admin.partitions(topic) == 2


def test_routes_on_a_missing_topic(admin: Admin, topic: str) -> None:
    path = topic_path(topic, "partitions")
    assert admin.partitions(topic, "?checkAllowAutoCreation=true") == 0
    assert admin.request("GET", path).status == 404
    assert admin.request("POST", path, "2").status == 409
    assert admin.request("DELETE", path).status == 404


def test_routes_on_a_non_partitioned_topic(client: pulsar.Client, admin: Admin, topic: str) -> None:
    client.create_producer(topic).close()
    path = topic_path(topic, "partitions")
    assert admin.request("PUT", path, "2").status == 409
    assert admin.request("POST", path, "2").status == 409
    assert admin.request("DELETE", path).status == 409
    assert admin.partitions(topic) == 0


def test_delete_removes_the_messages(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 2)
    client.subscribe(topic, "s").close()
    producer = client.create_producer(topic)
    send(producer, numbered(4))
    producer.close()
    admin.change("DELETE", topic_path(topic, "partitions"))
    assert admin.request("GET", topic_path(topic, "partitions")).status == 404
    admin.create_partitions(topic, 2)
    assert_no_message(client.subscribe(topic, "s", initial_position=EARLIEST))


def test_delete_of_a_topic_in_use_needs_force(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 2)
    path = topic_path(topic, "partitions")
    producer = client.create_producer(topic)
    assert admin.request("DELETE", path).status == 412
    producer.close()
    client.subscribe(topic, "s")
    assert admin.request("DELETE", path).status == 412
    assert admin.partitions(topic) == 2
    admin.change("DELETE", f"{path}?force=true")
    assert admin.request("GET", path).status == 404
