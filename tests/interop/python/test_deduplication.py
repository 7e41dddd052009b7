"""Deduplication and its policy routes."""

import os
from collections.abc import Iterator

import pulsar
import pytest

from support.admin import Admin, topic_path
from support.deduplication import deduplicates, enable_deduplication
from support.messages import batching_producer, numbered, payloads, position, receive, send, wait_until

NAMESPACE_POLICY = "namespaces/public/default/deduplication"


@pytest.fixture
def namespace_policy(admin: Admin) -> Iterator[str]:
    """The path of the namespace's policy, which is removed after the test."""
    yield NAMESPACE_POLICY
    admin.change("DELETE", NAMESPACE_POLICY)


def check_policy_route(admin: Admin, path: str) -> None:
    def change(method: str, body: str | None, expected: bool | None) -> None:
        admin.change(method, path, body)
        wait_until(lambda: admin.get(path) is expected, f"the policy is {expected}")

    assert admin.get(path) is None
    change("POST", "true", True)
    assert admin.request("POST", path, "x").status == 400
    assert admin.get(path) is True
    change("POST", "false", False)
    change("DELETE", None, None)
    change("DELETE", None, None)


def test_namespace_policy_route(admin: Admin, namespace_policy: str) -> None:
    check_policy_route(admin, namespace_policy)


def test_topic_policy_route(client: pulsar.Client, admin: Admin, topic: str) -> None:
    client.create_producer(topic).close()
    check_policy_route(admin, topic_path(topic, "deduplicationEnabled"))


def test_topic_policy_of_a_missing_topic(admin: Admin, topic: str) -> None:
    path = topic_path(topic, "deduplicationEnabled")
    assert admin.request("GET", path).status == 404
    assert admin.request("POST", path, "true").status == 404
    assert admin.request("DELETE", path).status == 404


def test_off_by_default(client: pulsar.Client, topic: str) -> None:
    assert not deduplicates(client, topic)


def test_namespace_policy_applies_to_open_and_new_topics(
    client: pulsar.Client, admin: Admin, topic: str, namespace_policy: str
) -> None:
    assert not deduplicates(client, topic)
    admin.change("POST", namespace_policy, "true")
    wait_until(lambda: deduplicates(client, topic), "deduplication is on")
    assert deduplicates(client, f"{topic}-new")
    admin.change("DELETE", namespace_policy)
    wait_until(lambda: not deduplicates(client, topic), "deduplication is off")


def test_topic_policy_overrides_the_namespace(
    client: pulsar.Client, admin: Admin, topic: str, namespace_policy: str
) -> None:
    path = topic_path(topic, "deduplicationEnabled")
    admin.change("POST", namespace_policy, "true")
    wait_until(lambda: deduplicates(client, topic), "deduplication is on")
    admin.change("POST", path, "false")
    wait_until(lambda: not deduplicates(client, topic), "the topic's policy applies")
    admin.change("DELETE", path)
    wait_until(lambda: deduplicates(client, topic), "the namespace's policy applies")


def test_topic_policy_applies_to_every_partition(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(topic, 2)
    admin.change("POST", topic_path(topic, "deduplicationEnabled"), "true")
    partitions = client.get_topic_partitions(topic)
    wait_until(lambda: all(deduplicates(client, partition) for partition in partitions), "deduplication is on")


def test_switching_redelivers_nothing(client: pulsar.Client, admin: Admin, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    producer = client.create_producer(topic, producer_name="p")
    send(producer, numbered(10))
    assert payloads(receive(consumer, 10)) == numbered(10)
    path = topic_path(topic, "deduplicationEnabled")
    admin.change("POST", path, "true")
    wait_until(lambda: admin.get(path) is True, "the policy is set")
    producer.send(b"next")
    assert payloads(receive(consumer, 1)) == [b"next"]


def test_duplicates_are_acknowledged_but_not_stored(client: pulsar.Client, admin: Admin, topic: str) -> None:
    enable_deduplication(client, admin, topic)
    consumer = client.subscribe(topic, "s")
    producer = client.create_producer(topic, producer_name="p")
    producer.send(b"five", sequence_id=5)
    assert position(producer.send(b"five again", sequence_id=5))[:2] == (-1, -1)
    assert position(producer.send(b"three", sequence_id=3))[:2] == (-1, -1)
    producer.send(b"nine", sequence_id=9)
    client.create_producer(topic, producer_name="other").send(b"other five", sequence_id=5)
    assert payloads(receive(consumer, 3)) == [b"five", b"nine", b"other five"]


def test_a_producer_with_its_own_ids_repeats_rows_after_reconnecting(
    client: pulsar.Client, admin: Admin, topic: str
) -> None:
    enable_deduplication(client, admin, topic)
    consumer = client.subscribe(topic, "s")
    properties = {"folio.ownSequenceIds": "true"}
    producer = client.create_producer(topic, producer_name="p", initial_sequence_id=0, properties=properties)

    def send_rows(rows: range) -> None:
        for row in rows:
            producer.send(b"%d" % row, sequence_id=row)

    send_rows(range(1, 6))
    for message in receive(consumer, 5):
        consumer.acknowledge(message)
    consumer.close()
    admin.change("PUT", topic_path(topic, "unload"))
    send_rows(range(6, 11))
    send_rows(range(6, 12))
    assert payloads(receive(client.subscribe(topic, "s"), 6)) == [b"%d" % row for row in range(6, 12)]


# For this client's batches, Pulsar records the first sequence id. The last batch has the ids 4 to 6.
@pytest.mark.parametrize(("batched", "last"), [(False, 6), (True, 4)], ids=["single", "batched"])
def test_last_sequence_id_after_reconnecting(
    client: pulsar.Client, admin: Admin, topic: str, batched: bool, last: int
) -> None:
    enable_deduplication(client, admin, topic)
    consumer = client.subscribe(topic, "s")
    if batched:
        producer = batching_producer(client, topic, 4, producer_name="p")
    else:
        producer = client.create_producer(topic, producer_name="p")
    assert producer.last_sequence_id() == -1
    send(producer, numbered(7))
    producer.close()
    producer = client.create_producer(topic, producer_name="p")
    assert producer.last_sequence_id() == last
    producer.send(b"next")
    assert payloads(receive(consumer, 8)) == [*numbered(7), b"next"]


@pytest.mark.skipif("ci/pulsar" in os.environ.get("SERVER_COMMAND", ""), reason="Pulsar discards these messages")
@pytest.mark.parametrize("producer_name", [None, "p"], ids=["generated", "named"])
@pytest.mark.parametrize("batched", [False, True], ids=["single", "batched"])
def test_reconnecting_before_the_first_receipt_loses_nothing(
    client: pulsar.Client, admin: Admin, topic: str, producer_name: str | None, batched: bool
) -> None:
    enable_deduplication(client, admin, topic)
    client.subscribe(topic, "s").close()
    producer = client.create_producer(topic, producer_name=producer_name, batching_enabled=batched)
    admin.change("PUT", topic_path(topic, "unload"))

    values = numbered(7)
    for part in (values[:3], values[3:6], values[6:]):
        assert all(sent.entry_id() >= 0 for sent in send(producer, part))
    assert payloads(receive(client.subscribe(topic, "s"), 7)) == values
