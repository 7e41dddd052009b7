"""Sends and receives numbered messages with the stock client, and records them for `history.py`."""

import threading
import time
from collections import Counter

import pulsar

from support.cluster.history import Message, Position, Record, check_stored, decode, encode
from support.cluster.waiting import PATIENCE_SECONDS, wait_for


def create_producer(
    client: pulsar.Client, topic: str, name: str, max_pending: int = 100_000, batching: bool = False
) -> pulsar.Producer:
    """Creates a producer that resends until it gets a receipt. A message's key is the index of its partition."""
    producer: pulsar.Producer = client.create_producer(
        topic,
        producer_name=name,
        send_timeout_millis=0,
        max_pending_messages=max_pending,
        max_pending_messages_across_partitions=max_pending,
        batching_enabled=batching,
        message_router=lambda message, _: int(message.partition_key()),
    )
    return producer


def to_record(topic: str, message: pulsar.Message) -> Record:
    message_id = message.message_id()
    return Record(decode(topic, message.data()), (message_id.ledger_id(), message_id.entry_id()))


class Stream:
    """The messages that were sent to one topic or partition, and their receipts."""

    def __init__(self, topic: str, partition: int | None = None, size: int = 1024) -> None:
        self.name = topic if partition is None else f"{topic}-partition-{partition}"
        self._key = str(partition or 0)
        self._size = size
        self._lock = threading.Lock()
        self._numbers: Counter[str] = Counter()
        self._in_flight: Counter[str] = Counter()
        self._sent_at: dict[Message, float] = {}
        self._receipts: dict[Message, Position | None] = {}
        self._acknowledged_at: dict[Message, float] = {}
        self._errors: list[str] = []

    def send(self, producer: pulsar.Producer, name: str) -> None:
        """Sends the next message of the producer called `name`, without waiting for the receipt."""
        with self._lock:
            message = Message(name, self._numbers[name])
            self._numbers[name] += 1
            self._in_flight[name] += 1
            self._sent_at[message] = time.monotonic()

        def complete(result: pulsar.Result, message_id: pulsar.MessageId) -> None:
            with self._lock:
                self._in_flight[name] -= 1
                if result != pulsar.Result.Ok:
                    self._errors.append(f"{message}: {result}")
                    return
                position = (message_id.ledger_id(), message_id.entry_id())
                self._receipts[message] = None if position[1] < 0 else position
                self._acknowledged_at[message] = time.monotonic()

        producer.send_async(encode(self.name, message, self._size), complete, partition_key=self._key)

    def in_flight(self, name: str | None = None) -> int:
        """Returns the number of messages without a receipt, of one producer or of all."""
        with self._lock:
            assert not self._errors, f"{len(self._errors)} sends to {self.name} failed: {self._errors[:3]}"
            return self._in_flight.total() if name is None else self._in_flight[name]

    def drain(self) -> None:
        """Waits until every message has a receipt."""
        wait_for(lambda: self.in_flight() == 0, lambda: f"{self.in_flight()} receipts from {self.name}", 0.01)

    def receipts(self) -> dict[Message, Position | None]:
        with self._lock:
            return dict(self._receipts)

    def next_receipt(self, since: float, name: str | None = None) -> float | None:
        """Returns the time of the first receipt for a message that was sent after `since`, if there is one."""
        self.in_flight()
        times = []
        with self._lock:
            for message, sent_at in reversed(self._sent_at.items()):
                if sent_at < since:
                    break
                if name in (None, message.producer) and message in self._acknowledged_at:
                    times.append(self._acknowledged_at[message])
        return min(times, default=None)

    def verify(self, client: pulsar.Client, required: dict[Message, Position | None] | None = None) -> list[Record]:
        """Reads the topic from its start, checks it, and returns it.

        It must have the `required` messages, by default all that were acknowledged.
        """
        reader = client.create_reader(self.name, pulsar.MessageId.earliest)
        stored = []
        while reader.has_message_available():
            stored.append(to_record(self.name, reader.read_next(PATIENCE_SECONDS * 1000)))
        reader.close()
        required = self.receipts() if required is None else required
        assert required, f"nothing was acknowledged on {self.name}"
        problems = check_stored(self._sent_at, required, stored)
        assert not problems, f"{self.name}: {'; '.join(problems)}"
        return stored


def publish(client: pulsar.Client, counts: dict[Stream, int], rounds: int, name: str = "main") -> None:
    """Sends `counts` messages to each stream in every round, so that the topics share their objects."""
    producers = {stream: create_producer(client, stream.name, name) for stream in counts}
    for _ in range(rounds):
        for stream, count in counts.items():
            for _ in range(count):
                stream.send(producers[stream], name)
        for stream in counts:
            stream.drain()
    for producer in producers.values():
        producer.close()


def consume(client: pulsar.Client, stream: Stream, subscription: str) -> None:
    """Receives and acknowledges all messages of a stream."""
    consumer = client.subscribe(stream.name, subscription)
    missing = set(stream.receipts())
    while missing:
        message = consumer.receive(PATIENCE_SECONDS * 1000)
        missing.discard(decode(stream.name, message.data()))
        consumer.acknowledge(message)
    consumer.close()
