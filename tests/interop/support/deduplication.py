"""Turns deduplication on and detects whether it is in effect."""

import uuid

import pulsar

from support.admin import Admin, topic_path
from support.messages import wait_until


def deduplicates(client: pulsar.Client, topic: str) -> bool:
    """Sends one sequence id twice and returns whether the second message was dropped."""
    producer = client.create_producer(topic, producer_name=f"probe-{uuid.uuid4().hex}")
    producer.send(b"probe", sequence_id=1)
    entry: int = producer.send(b"probe", sequence_id=1).entry_id()
    producer.close()
    return entry == -1


def enable_deduplication(client: pulsar.Client, admin: Admin, topic: str) -> None:
    """Creates a topic, sets its policy, and waits until it applies. This leaves `b"probe"` messages on the topic."""
    client.create_producer(topic).close()
    admin.change("POST", topic_path(topic, "deduplicationEnabled"), "true")
    wait_until(lambda: deduplicates(client, topic), "deduplication is on")
