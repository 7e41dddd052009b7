"""A steady load with live consumers."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import pulsar

from support.cluster.brokers import Cluster
from support.cluster.history import Record, check_delivered
from support.cluster.traffic import Stream, create_producer, to_record
from support.cluster.waiting import wait_for

PRODUCER = "main"
# Messages per second to each topic or partition.
RATE = 50


@dataclass(frozen=True)
class Topic:
    name: str
    partitions: int = 0
    batching: bool = False
    shared: bool = False


class Load:
    """One producer and one consumer on each topic."""

    def __init__(self, cluster: Cluster, client: pulsar.Client, topics: list[Topic]) -> None:
        self._producers: dict[Stream, pulsar.Producer] = {}
        self._delivered: dict[str, list[Record]] = {}
        self._unordered: set[str] = set()
        self._consumers = []
        for topic in topics:
            streams = [Stream(topic.name, index) for index in range(topic.partitions)] or [Stream(topic.name)]
            if topic.partitions:
                cluster.admin("PUT", f"{topic.name}/partitions", topic.partitions)
            producer = create_producer(client, topic.name, PRODUCER, batching=topic.batching)
            for stream in streams:
                self._producers[stream] = producer
                self._delivered[stream.name] = []
                if topic.shared:
                    self._unordered.add(stream.name)
            kind = pulsar.ConsumerType.Shared if topic.shared else pulsar.ConsumerType.Exclusive
            self._consumers.append(client.subscribe(topic.name, "live", kind, message_listener=self._receive))
        self.streams = list(self._producers)

    def _receive(self, consumer: pulsar.Consumer, message: pulsar.Message) -> None:
        name = message.topic_name().rsplit("/", 1)[1]
        self._delivered[name].append(to_record(name, message))
        consumer.acknowledge(message)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Sends messages for the duration of a `with` block."""
        stop = threading.Event()

        def send() -> None:
            due = time.monotonic()
            while not stop.wait(max(0, due - time.monotonic())):
                due += 2 / RATE
                # Two at a time, so that batches have more than one message.
                for stream, producer in self._producers.items():
                    stream.send(producer, PRODUCER)
                    stream.send(producer, PRODUCER)

        thread = threading.Thread(target=send, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def deduplicated(self) -> int:
        """Returns the number of messages that were resent although they were stored."""
        return sum(position is None for stream in self.streams for position in stream.receipts().values())

    def verify(self, client: pulsar.Client) -> str:
        """Checks what each topic stores and what its consumer has received. Returns a summary."""
        for stream in self.streams:
            stream.drain()
        stored = {stream.name: stream.verify(client) for stream in self.streams}

        def problems() -> list[str]:
            return [
                f"{name}: {problem}"
                for name, records in stored.items()
                for problem in check_delivered(records, list(self._delivered[name]), name not in self._unordered)
            ]

        wait_for(lambda: not problems(), lambda: f"the consumers: {problems()}", 1)
        messages = sum(map(len, stored.values()))
        redelivered = sum(map(len, self._delivered.values())) - messages
        return (
            f"{messages:,} messages were acknowledged, stored once and in order, and delivered.\n"
            f"{self.deduplicated():,} resent messages were deduplicated, and {redelivered:,} were redelivered."
        )
