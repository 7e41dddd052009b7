"""Chunked messages together with deduplication and backlog quotas."""

import json
import os
import random
import signal

import pulsar
import pytest

from support.admin import Admin, topic_path
from support.deduplication import enable_deduplication
from support.messages import assert_no_message, connect, receive, wait_until
from support.server import Server

pytestmark = pytest.mark.timeout(240)

MIB = 1 << 20


def stored_entries(admin: Admin, topic: str) -> int:
    stats = admin.get(topic_path(topic, "internalStats"))
    assert isinstance(stats, dict), stats
    return int(stats["numberOfEntries"])


@pytest.mark.parametrize("policy", ["producer_request_hold", "producer_exception", "consumer_backlog_eviction"])
def test_message_larger_than_the_backlog_quota(server: Server, admin: Admin, topic: str, policy: str) -> None:
    large = random.Random(1).randbytes(40 * MIB)
    with connect(server.url) as client:
        consumer = client.subscribe(topic, "s")
        quota = json.dumps({"limitSize": 10 * MIB, "policy": policy})
        admin.change("POST", topic_path(topic, "backlogQuota"), quota)
        client.create_producer(topic, chunking_enabled=True).send(large)
        # Comparing outside the assertion keeps pytest from computing a diff.
        intact = receive(consumer, 1)[0].data() == large
        assert intact


@pytest.mark.skipif(
    "ci/pulsar" in os.environ.get("SERVER_COMMAND", ""),
    reason="after a kill during a large write, Pulsar standalone can fail to recover the ledger: digest mismatch",
)
def test_chunks_that_are_resent_after_a_kill(server: Server, admin: Admin, topic: str) -> None:
    large = random.Random(2).randbytes(60 * MIB)
    with connect(server.url) as client:
        enable_deduplication(client, admin, topic)
        client.subscribe(topic, "s").close()
        producer = client.create_producer(topic, producer_name="p", chunking_enabled=True, send_timeout_millis=0)
        before, results = stored_entries(admin, topic), list[pulsar.Result]()
        producer.send_async(large, lambda result, _id: results.append(result))
        wait_until(lambda: stored_entries(admin, topic) > before, "a chunk is stored")
        server.stop(signal.SIGKILL)
        server.ensure_running()
        wait_until(lambda: results, "the message has a receipt")
        assert results == [pulsar.Result.Ok]
        consumer = client.subscribe(topic, "s")
        intact = receive(consumer, 1)[0].data() == large
        assert intact
        assert_no_message(consumer)
