"""Helpers that connect, send and receive with deadlines."""

import contextlib
import queue
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import pulsar

# The client's message id is a class of its extension module, which has no stubs.
type MessageId = Any

# How long a test waits for something that must happen.
DEADLINE_SECONDS = 20
DEADLINE_MS = DEADLINE_SECONDS * 1000
# How long a test waits for something that must not happen.
QUIET_MS = 300

EARLIEST = pulsar.InitialPosition.Earliest
EXCLUSIVE = pulsar.ConsumerType.Exclusive
FAILOVER = pulsar.ConsumerType.Failover
SHARED = pulsar.ConsumerType.Shared
KEY_SHARED = pulsar.ConsumerType.KeyShared


@contextlib.contextmanager
def connect(url: str) -> Iterator[pulsar.Client]:
    """Opens a client for the duration of a `with` block."""
    logger = pulsar.ConsoleLogger(pulsar.LoggerLevel.Warn)
    client = pulsar.Client(url, operation_timeout_seconds=DEADLINE_SECONDS, logger=logger)
    try:
        yield client
    finally:
        with contextlib.suppress(pulsar.PulsarException):
            client.close()


def wait_until(condition: Callable[[], object], what: str) -> None:
    """Polls a condition until it holds. Fails at the deadline."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.01)


def numbered(count: int) -> list[bytes]:
    """Returns distinct payloads in ascending order."""
    return [b"message-%05d" % index for index in range(count)]


def payloads(messages: Iterable[pulsar.Message]) -> list[bytes]:
    return [message.data() for message in messages]


def position(message_id: MessageId) -> tuple[int, int, int]:
    """Returns the ledger, entry and batch index of a message id."""
    return message_id.ledger_id(), message_id.entry_id(), message_id.batch_index()


def send(producer: pulsar.Producer, values: Sequence[bytes], keys: Sequence[str] | None = None) -> list[MessageId]:
    """Sends messages without waiting in between, flushes, and returns their ids once all are acknowledged."""
    receipts: queue.Queue[tuple[int, object, MessageId]] = queue.Queue()

    def callback(index: int) -> Callable[[object, MessageId], None]:
        return lambda result, sent: receipts.put((index, result, sent))

    for index, value in enumerate(values):
        producer.send_async(value, callback(index), partition_key=keys[index] if keys else None)
    producer.flush()
    ids = {}
    for _ in values:
        index, result, ids[index] = receipts.get(timeout=DEADLINE_SECONDS)
        assert result == pulsar.Result.Ok, f"message {index}: {result}"
    return [ids[index] for index in range(len(values))]


def batching_producer(client: pulsar.Client, topic: str, size: int, **options: Any) -> pulsar.Producer:
    """Returns a producer that sends a batch only when it has `size` messages or is flushed."""
    producer: pulsar.Producer = client.create_producer(
        topic, batching_enabled=True, batching_max_messages=size, batching_max_publish_delay_ms=60_000, **options
    )
    return producer


def receive(consumer: pulsar.Consumer, count: int) -> list[pulsar.Message]:
    """Receives messages without acknowledging them."""
    return [consumer.receive(DEADLINE_MS) for _ in range(count)]


def read(reader: pulsar.Reader, count: int) -> list[pulsar.Message]:
    return [reader.read_next(DEADLINE_MS) for _ in range(count)]


def read_available(reader: pulsar.Reader) -> list[bytes]:
    """Returns the payloads up to the end of the topic."""
    values = []
    while reader.has_message_available():
        values.append(reader.read_next(DEADLINE_MS).data())
    return values


def receive_from_all(consumers: Sequence[pulsar.Consumer], count: int) -> list[list[pulsar.Message]]:
    """Receives and acknowledges `count` messages in total, and returns those of each consumer."""
    received: list[list[pulsar.Message]] = [[] for _ in consumers]

    def poll() -> bool:
        for consumer, messages in zip(consumers, received):
            with contextlib.suppress(pulsar.Timeout):
                while True:
                    messages.append(consumer.receive(5))
                    consumer.acknowledge(messages[-1])
        return sum(map(len, received)) >= count

    wait_until(poll, f"{count} messages are received")
    return received


def assert_no_message(consumer: pulsar.Consumer) -> None:
    try:
        message = consumer.receive(QUIET_MS)
    except pulsar.Timeout:
        return
    raise AssertionError(f"unexpected message {message.data()[:100]!r}")
