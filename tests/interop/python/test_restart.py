"""What survives when the server is killed or stopped."""

import signal
import threading
from collections.abc import Callable

import pulsar
import pytest

from support.admin import Admin, topic_path
from support.deduplication import enable_deduplication
from support.messages import (
    DEADLINE_MS,
    SHARED,
    MessageId,
    assert_no_message,
    connect,
    numbered,
    payloads,
    position,
    read,
    receive,
    send,
    wait_until,
)
from support.server import Server

pytestmark = pytest.mark.timeout(240)


class Stream:
    """Sends the numbers from 0 on a thread, with up to 200 in flight, until it is stopped."""

    def __init__(self, producer: pulsar.Producer) -> None:
        self.sent = 0
        self.acknowledged: dict[int, tuple[int, int, int]] = {}
        self._producer = producer
        self._window = threading.Semaphore(200)
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stopped.is_set():
            if self._window.acquire(timeout=0.01):
                self._producer.send_async(b"%d" % self.sent, self._callback(self.sent))
                self.sent += 1

    def _callback(self, number: int) -> Callable[[object, MessageId], None]:
        def complete(result: object, message_id: MessageId) -> None:
            if result == pulsar.Result.Ok:
                self.acknowledged[number] = position(message_id)
                self._window.release()

        return complete


def until_end(next_message: Callable[[int], pulsar.Message]) -> list[pulsar.Message]:
    """Returns the messages before the payload `b"end"`."""
    messages = []
    while (message := next_message(DEADLINE_MS)).data() != b"end":
        messages.append(message)
    return messages


def numbers(messages: list[pulsar.Message]) -> list[int]:
    return [int(value) for value in payloads(messages)]


def test_kill_loses_no_acknowledged_message(server: Server, topic: str) -> None:
    with connect(server.url) as client:
        client.subscribe(topic, "idle").close()
        consumer = client.subscribe(topic, "active")
        stream = Stream(client.create_producer(topic, send_timeout_millis=0))
        try:
            for number in range(3000):
                [message] = receive(consumer, 1)
                assert int(message.data()) == number
                consumer.acknowledge(message)
            wait_until(lambda: len(stream.acknowledged) >= 3000, "the messages are acknowledged")
            server.stop(signal.SIGKILL)
        finally:
            stream.stop()
        # Unlike `close`, this does not wait for the server.
        client.shutdown()

    server.ensure_running()
    with connect(server.url) as client:
        client.create_producer(topic).send(b"end")
        stored = until_end(client.subscribe(topic, "idle").receive)
        assert numbers(stored) == list(range(len(stored)))
        assert max(stream.acknowledged) < len(stored) <= stream.sent
        for number, acknowledged_at in stream.acknowledged.items():
            assert position(stored[number].message_id()) == acknowledged_at
        # The last consumer acks may be lost, so the subscription may resume early. It must not skip a message.
        resumed = numbers(until_end(client.subscribe(topic, "active").receive))
        first = len(stored) - len(resumed)
        assert first <= 3000
        assert resumed == list(range(first, len(stored)))


def test_deduplicated_stream_is_stored_once_across_a_kill(server: Server, admin: Admin, topic: str) -> None:
    with connect(server.url) as client:
        enable_deduplication(client, admin, topic)
        client.subscribe(topic, "s").close()
        producer = client.create_producer(topic, producer_name="p", send_timeout_millis=0)
        stream = Stream(producer)
        try:
            wait_until(lambda: len(stream.acknowledged) >= 1000, "the stream is running")
            server.stop(signal.SIGKILL)
            server.ensure_running()
        finally:
            stream.stop()
        # The producer reconnects and sends the messages that were in flight again, then this one.
        producer.send(b"end")
        wait_until(lambda: len(stream.acknowledged) == stream.sent, "every message is acknowledged")
    with connect(server.url) as client:
        assert numbers(until_end(client.subscribe(topic, "s").receive)) == list(range(stream.sent))


def test_sigterm_keeps_positions_partitions_and_policies(server: Server, admin: Admin, topic: str) -> None:
    values = numbered(10)
    policy = topic_path(f"{topic}-parts", "deduplicationEnabled")
    admin.create_partitions(f"{topic}-parts", 3)
    admin.change("POST", policy, "true")
    with connect(server.url) as client:
        cumulative = client.subscribe(topic, "cumulative")
        individual = client.subscribe(topic, "individual", SHARED)
        client.subscribe(topic, "idle").close()
        ids = send(client.create_producer(topic), values)
        cumulative.acknowledge_cumulative(receive(cumulative, 10)[5])
        for message in receive(individual, 10)[::2]:
            individual.acknowledge(message)

    server.stop(signal.SIGTERM)
    server.ensure_running()

    assert admin.partitions(f"{topic}-parts") == 3
    wait_until(lambda: admin.get(policy) is True, "the policy is loaded")
    with connect(server.url) as client:
        for subscription, expected in {"cumulative": values[6:], "individual": values[1::2], "idle": values}.items():
            consumer = client.subscribe(topic, subscription)
            assert payloads(receive(consumer, len(expected))) == expected
            assert_no_message(consumer)
        assert payloads(read(client.create_reader(topic, ids[7]), 2)) == values[8:]
        assert position(client.create_producer(topic).send(b"new")) > position(ids[-1])
