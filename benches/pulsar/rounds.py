"""The loads of `soak`. A round creates its own topics, verifies every delivery, and deletes the topics."""

import json
import random
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass

import raw
from harness import RunError, websocket
from harness.serving import MIB, TOPICS, Http, call


@dataclass(frozen=True)
class Round:
    url: str
    http_port: int
    # The name of the round's topic, or the prefix of its topics.
    topic: str

    def call(self, method: str, path: str, body: object = None) -> bytes:
        return call(self.http_port, method, path, body)

    def delete(self, topics: Iterable[str]) -> None:
        with closing(Http(self.http_port)) as admin:
            for topic in topics:
                admin.call("DELETE", f"{TOPICS}/{topic}?force=true")


def numbered(number: int, size: int) -> bytes:
    """Returns a payload that repeats its number, so that a misplaced part of another would show."""
    return (b"%015d " % number) * (size // 16)


def number_of(payload: bytes, size: int) -> int:
    number = int(payload[:15])
    if payload != numbered(number, size):
        raise RunError(f"the message {number} is damaged")
    return number


def expect(received: list[int], expected: Iterable[int]) -> None:
    if received != list(expected):
        raise RunError(f"messages are missing, repeated or out of order: {received[:100]}")


def keyed_backlog(this: Round) -> int:
    """Drains 16 partitions of 100 KB messages with Key_Shared consumers, of which one on each starts late."""
    partitions, messages, size, keys = range(16), 300, 100_000, 20
    names = [f"{this.topic}-partition-{index}" for index in partitions]
    this.call("PUT", f"{TOPICS}/{this.topic}/partitions", len(names))

    with raw.connected(this.url) as producing, raw.connected(this.url) as consuming:
        # The even consumers are the prompt ones.
        consumers = range(2 * len(names))
        consuming.request_all(
            (raw.subscribe(names[index // 2], index, "Key_Shared") for index in consumers), raw.SUCCESS
        )
        producing.request_all((raw.producer(names[index], index) for index in partitions), raw.PRODUCER_SUCCESS)
        for number in range(messages):
            sends = (raw.send(index, number, numbered(number, size), key=number % keys) for index in partitions)
            producing.request_all(sends, raw.SEND_RECEIPT)

        received: dict[tuple[int, int], list[int]] = {}
        consuming.output.sendall(b"".join(raw.flow(index, 10) for index in consumers[::2]))
        for count in range(messages * len(names)):
            if count == messages * len(names) // 8:
                this.call("GET", f"{TOPICS}/{this.topic}/partitioned-stats")
                consuming.output.sendall(b"".join(raw.flow(index, 10) for index in consumers[1::2]))
            message = consuming.take()
            consuming.output.sendall(raw.flow(message.consumer, 1))
            number = number_of(message.payload, size)
            received.setdefault((message.consumer // 2, number % keys), []).append(number)

    for index in partitions:
        for key in range(keys):
            expect(received.get((index, key), []), range(key, messages, keys))
    this.delete([f"{this.topic}/partitions"])
    return messages * len(names)


def large_messages(this: Round) -> int:
    """Sends messages of 4 MiB to twelve subscriptions at once, of which every third is slow."""
    subscriptions, messages, size = 12, 15, 4 * MIB
    with raw.connected(this.url) as producing:
        producing.request_all([raw.producer(this.topic, 0)], raw.PRODUCER_SUCCESS)
        sends = (raw.send(0, number, numbered(number, size)) for number in range(messages))
        producing.request_all(sends, raw.SEND_RECEIPT, window=messages)

        def consume(index: int) -> None:
            with raw.connected(this.url) as consuming:
                consuming.request_all([raw.subscribe(this.topic, 0, name=str(index))], raw.SUCCESS)
                is_slow = index % 3 == 0
                received = []
                for number in range(messages):
                    if is_slow or number == 0:
                        time.sleep(0.5)
                        consuming.output.sendall(raw.flow(0, 1 if is_slow else messages))
                    received.append(number_of(consuming.take().payload, size))
                expect(received, range(messages))

        with ThreadPoolExecutor(subscriptions) as pool:
            list(pool.map(consume, range(subscriptions)))
    this.delete([this.topic])
    return subscriptions * messages


def websockets(this: Round) -> int:
    """Lets 150 producers send 1.5 MB each, 15 at a time, and stay connected while a consumer reads the messages."""
    sessions, size = 150, 1_500_000
    with ExitStack() as clients:
        consumer = clients.enter_context(websocket.opened(this.http_port, "consumer", f"{this.topic}/subscription"))
        producers = [
            clients.enter_context(websocket.opened(this.http_port, "producer", this.topic)) for _ in range(sessions)
        ]
        with ThreadPoolExecutor(15) as pool:
            published = pool.map(lambda number: producers[number].publish(numbered(number, size)), range(sessions))
            try:
                received = [number_of(consumer.take(), size) for _ in range(sessions)]
            finally:
                # A producer that fails leaves the consumer waiting, so its error takes precedence.
                list(published)
    expect(sorted(received), range(sessions))
    this.delete([this.topic])
    return sessions


def compressed_websockets(this: Round) -> int:
    """Sends one entry of 600 KB, which decompresses to 4 MB, to 120 WebSocket consumers at once."""
    sessions = 120
    payload = random.randbytes(600_000).ljust(4_000_000)
    with ExitStack() as clients, ThreadPoolExecutor(sessions) as pool:
        names = (f"{this.topic}/{index}" for index in range(sessions))
        consumers = [clients.enter_context(websocket.opened(this.http_port, "consumer", name)) for name in names]
        are_whole = pool.map(lambda consumer: consumer.take() == payload, consumers)

        producing = clients.enter_context(raw.connected(this.url))
        producing.request_all([raw.producer(this.topic, 0)], raw.PRODUCER_SUCCESS)
        producing.request_all([raw.send(0, 0, payload, is_compressed=True)], raw.SEND_RECEIPT)
        if not all(are_whole):
            raise RunError("a compressed message is damaged")
    this.delete([this.topic])
    return sessions


def rest_producers(this: Round) -> int:
    """Lets 200 clients with keep-alive connections publish every two seconds."""
    clients, messages = 200, 4

    def publish(client: int) -> None:
        with closing(Http(this.http_port)) as connection:
            for number in range(client * messages, (client + 1) * messages):
                request = {"messages": [{"payload": numbered(number, 128).decode()}]}
                response = json.loads(
                    connection.call("POST", f"/topics/persistent/public/default/{this.topic}", request)
                )
                if response["messagePublishResults"][0]["errorCode"] != 0:
                    raise RunError(f"a REST message was not stored: {response}")
                time.sleep(2)

    with raw.connected(this.url) as consuming:
        consuming.request_all([raw.subscribe(this.topic, 0)], raw.SUCCESS)
        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(publish, range(clients)))
        consuming.output.sendall(raw.flow(0, clients * messages))
        received = [number_of(consuming.take().payload, 128) for _ in range(clients * messages)]
    expect(sorted(received), range(clients * messages))
    this.delete([this.topic])
    return len(received)


def delayed_messages(this: Round) -> int:
    """Publishes messages that become due in no order, and checks that none is early."""
    messages = 50_000
    first_ms = int(time.time() * 1e3) + 15_000

    def due_ms(number: int) -> int:
        return first_ms + number * 7_919 % 10_000

    with raw.connected(this.url) as producing, raw.connected(this.url) as consuming:
        consuming.request_all([raw.subscribe(this.topic, 0, "Shared")], raw.SUCCESS)
        consuming.output.sendall(raw.flow(0, 1_000))
        producing.request_all([raw.producer(this.topic, 0)], raw.PRODUCER_SUCCESS)
        sends = (raw.send(0, number, numbered(number, 16), deliver_at_ms=due_ms(number)) for number in range(messages))
        producing.request_all(sends, raw.SEND_RECEIPT, window=500)

        received = []
        for count in range(1, messages + 1):
            received.append(number_of(consuming.take().payload, 16))
            if time.time() * 1e3 < due_ms(received[-1]):
                raise RunError(f"the delayed message {received[-1]} is early")
            if count % 500 == 0:
                consuming.output.sendall(raw.flow(0, 500))
    expect(sorted(received), range(messages))
    this.delete([this.topic])
    return messages


def many_topics(this: Round) -> int:
    """Writes to and reads from more topics than the budget lets stay open."""
    count = 12_000
    batches = [range(first, first + raw.WINDOW) for first in range(0, count, raw.WINDOW)]
    with raw.connected(this.url) as connection:
        for batch in batches:
            connection.request_all((raw.producer(f"{this.topic}-{n}", n) for n in batch), raw.PRODUCER_SUCCESS)
            connection.request_all((raw.send(n, 0, numbered(n, 128)) for n in batch), raw.SEND_RECEIPT)
            connection.request_all((raw.close(raw.CLOSE_PRODUCER, n) for n in batch), raw.SUCCESS)

        for batch in batches:
            connection.request_all((raw.subscribe(f"{this.topic}-{n}", n, "Shared") for n in batch), raw.SUCCESS)
            connection.output.sendall(b"".join(map(raw.flow, batch)))
            received = {message.consumer: message.payload for message in (connection.take() for _ in batch)}
            expect([number_of(received[n], 128) for n in batch], batch)
            connection.request_all((raw.close(raw.CLOSE_CONSUMER, n) for n in batch), raw.SUCCESS)

    this.call("GET", "/metrics")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda batch: this.delete(f"{this.topic}-{n}" for n in batch), batches))
    return count


def many_clients(this: Round) -> int:
    """Connects 500 clients, each with a watcher and a transaction. Half of them commit."""
    count = 500
    schema = {"type": "STRING", "schema": "", "properties": {}}
    with ExitStack() as stack:
        consuming = stack.enter_context(raw.connected(this.url))
        consuming.request_all([raw.subscribe(this.topic, 0)], raw.SUCCESS)
        this.call("POST", f"/admin/v2/schemas/public/default/{this.topic}/schema", schema)

        clients = [stack.enter_context(raw.connected(this.url)) for _ in range(count)]
        begun = [client.begin() for client in clients]
        for number, client in enumerate(clients):
            client.request_all([raw.watch(0, f".*/{this.topic}")], raw.WATCH_TOPICS_SUCCESS)
            client.request_all([raw.producer(this.topic, 0)], raw.PRODUCER_SUCCESS)
            client.request_all([raw.send(0, 0, numbered(number, 128), transaction=begun[number])], raw.SEND_RECEIPT)
        for number, client in enumerate(clients):
            client.end(begun[number], commits=number % 2 == 1)

        consuming.output.sendall(raw.flow(0, count))
        expect([number_of(consuming.take().payload, 128) for _ in range(count // 2)], range(1, count, 2))
    this.delete([this.topic])
    return count // 2


# Each returns the number of deliveries that it has verified.
LOADS: list[Callable[[Round], int]] = [
    keyed_backlog,
    large_messages,
    websockets,
    compressed_websockets,
    rest_producers,
    delayed_messages,
    many_topics,
    many_clients,
]
