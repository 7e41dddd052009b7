"""Skipping a number of messages."""

import os

import pulsar
import pytest

from support.admin import Admin, topic_path
from support.messages import (
    EXCLUSIVE,
    SHARED,
    assert_no_message,
    batching_producer,
    numbered,
    payloads,
    receive,
    send,
)

VALUES = numbered(300)


def test_skip_of_single_messages(client: pulsar.Client, admin: Admin, topic: str) -> None:
    client.subscribe(topic, "s").close()
    send(client.create_producer(topic), VALUES[:20])
    admin.change("POST", topic_path(topic, "subscription/s/skip/10"))
    assert payloads(receive(client.subscribe(topic, "s"), 10)) == VALUES[10:20]


@pytest.mark.skipif("ci/pulsar" in os.environ.get("SERVER_COMMAND", ""), reason="Pulsar skips whole batches")
@pytest.mark.parametrize("acks_indexes", [False, True], ids=["default", "index_acks"])
@pytest.mark.parametrize("consumer_type", [EXCLUSIVE, SHARED], ids=["exclusive", "shared"])
def test_a_consumer_finishes_the_batch_in_which_a_skip_has_ended(
    client: pulsar.Client, admin: Admin, topic: str, consumer_type: object, acks_indexes: bool
) -> None:
    def subscribe() -> pulsar.Consumer:
        consumer: pulsar.Consumer = client.subscribe(topic, "s", consumer_type, batch_index_ack_enabled=acks_indexes)
        return consumer

    subscribe().close()
    send(batching_producer(client, topic, 100), VALUES)
    admin.change("POST", topic_path(topic, "subscription/s/skip/10"))

    consumer = subscribe()
    messages = receive(consumer, 290)
    assert payloads(messages) == VALUES[10:]
    for message in messages:
        consumer.acknowledge(message)
    consumer.close()
    assert_no_message(subscribe())
