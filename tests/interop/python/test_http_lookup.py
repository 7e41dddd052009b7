"""Clients whose service URL is that of the admin API."""

import re
from collections.abc import Iterator

import pulsar
import pytest

from support.admin import Admin
from support.messages import EARLIEST, connect, numbered, payloads, receive, send


@pytest.fixture
def http_client(admin: Admin) -> Iterator[pulsar.Client]:
    with connect(admin.url) as client:
        yield client


@pytest.mark.parametrize("domain", ["persistent", "non-persistent"])
def test_new_topic(http_client: pulsar.Client, name: str, domain: str) -> None:
    topic = f"{domain}://public/default/{name}"
    consumer = http_client.subscribe(topic, "s")
    send(http_client.create_producer(topic), numbered(3))
    assert payloads(receive(consumer, 3)) == numbered(3)


def test_partitioned_topic(http_client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 3)
    partitions = [f"{topic}-partition-{index}" for index in range(3)]
    assert http_client.get_topic_partitions(topic) == partitions
    consumer = http_client.subscribe(topic, "s")
    send(http_client.create_producer(topic), numbered(6))
    messages = receive(consumer, 6)
    assert sorted(payloads(messages)) == numbered(6)
    assert {message.topic_name() for message in messages} == set(partitions)


def test_pattern_subscription(http_client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(f"{topic}-split", 2)
    for index, matching in enumerate([f"{topic}-plain", f"{topic}-split"]):
        http_client.create_producer(matching).send(numbered(2)[index])
    consumer = http_client.subscribe(re.compile(f"{topic}-.*"), "s", initial_position=EARLIEST)
    assert sorted(payloads(receive(consumer, 2))) == numbered(2)
