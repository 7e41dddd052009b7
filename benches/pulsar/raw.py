"""A minimal client of the binary protocol, which can hold thousands of producers or consumers on one connection."""

import socket
import struct
import zlib
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from io import BufferedReader
from itertools import islice

from harness import RunError
from harness.frames import CLIENT, CONNECT, field, frame

CONNECTED, SUBSCRIBE, PRODUCER, SEND, SEND_RECEIPT, SEND_ERROR, MESSAGE, ACK, FLOW = 3, 4, 5, 6, 7, 8, 9, 10, 11
SUCCESS, ERROR, CLOSE_PRODUCER, CLOSE_CONSUMER, PRODUCER_SUCCESS, PING, PONG = 13, 14, 15, 16, 17, 18, 19
LOOKUP, LOOKUP_RESPONSE = 23, 24
NEW_TRANSACTION, NEW_TRANSACTION_RESPONSE, END_TRANSACTION, END_TRANSACTION_RESPONSE = 50, 51, 56, 57
WATCH_TOPICS, WATCH_TOPICS_SUCCESS, WATCH_TOPICS_UPDATE = 64, 65, 66
CHECKSUM_MAGIC = b"\x0e\x01"
ZLIB = 2
SUBSCRIPTION_TYPES = {"Exclusive": 0, "Shared": 1, "Failover": 2, "Key_Shared": 3}
# The number of requests in flight.
WINDOW = 100


def fields(encoded: bytes) -> dict[int, int | bytes]:
    """Decodes a protobuf message that has only varints and length-delimited fields."""
    rest = iter(encoded)

    def varint(byte: int) -> int:
        return byte if byte < 128 else byte & 127 | varint(next(rest)) << 7

    decoded: dict[int, int | bytes] = {}
    for byte in rest:
        tag, value = varint(byte), varint(next(rest))
        decoded[tag >> 3] = bytes(islice(rest, value)) if tag & 7 == 2 else value
    return decoded


def subscribe(topic: str, index: int, kind: str = "Exclusive", name: str = "subscription") -> bytes:
    """Encodes the request for the consumer `index` of a subscription that starts at the beginning."""
    names = field(1, topic.encode()), field(2, name.encode())
    ids = field(4, index), field(5, index)
    return frame(SUBSCRIBE, *names, field(3, SUBSCRIPTION_TYPES[kind]), *ids, field(13, 1))


def lookup(topic: str, index: int) -> bytes:
    return frame(LOOKUP, field(1, topic.encode()), field(2, index))


def producer(topic: str, index: int, name: str | None = None) -> bytes:
    named = b"" if name is None else field(4, name.encode())
    return frame(PRODUCER, field(1, topic.encode()), field(2, index), field(3, index), named)


def close(kind: int, index: int) -> bytes:
    return frame(kind, field(1, index), field(2, index))


def flow(index: int, permits: int = 1_000) -> bytes:
    return frame(FLOW, field(1, index), field(2, permits))


def watch(index: int, pattern: str) -> bytes:
    """Encodes the request for a watcher of the default namespace."""
    return frame(
        WATCH_TOPICS, field(1, index), field(2, index), field(3, b"public/default"), field(4, pattern.encode())
    )


def send(
    index: int,
    sequence: int,
    payload: bytes,
    *,
    name: str = "raw",
    key: int | None = None,
    deliver_at_ms: int | None = None,
    transaction: Transaction | None = None,
    is_compressed: bool = False,
) -> bytes:
    """Encodes a message of the producer `index`, without a checksum. By default, it has a key of its own."""
    ids = field(1, index) + field(2, sequence)
    metadata = field(1, name.encode()) + field(2, sequence) + field(3, 1)
    metadata += field(6, b"%d" % (sequence if key is None else key))
    if is_compressed:
        metadata += field(8, ZLIB) + field(9, len(payload))
        payload = zlib.compress(payload, level=1)
    if deliver_at_ms is not None:
        metadata += field(19, deliver_at_ms)
    if transaction is not None:
        ids += transaction.encode(4)
        metadata += transaction.encode(22)

    command = frame(SEND, ids)[4:]
    head = command + struct.pack(">I", len(metadata)) + metadata
    return struct.pack(">I", len(head) + len(payload)) + head + payload


@dataclass(frozen=True)
class Transaction:
    least_bits: int
    most_bits: int

    def encode(self, number: int) -> bytes:
        """Encodes the ID as the fields `number` and `number + 1`."""
        return field(number, self.least_bits) + field(number + 1, self.most_bits)


@dataclass(frozen=True)
class Message:
    consumer: int
    encoded_id: bytes
    payload: bytes


@dataclass(frozen=True)
class Connection:
    output: socket.socket
    input: BufferedReader

    def expect(self, kind: int) -> tuple[dict[int, int | bytes], int]:
        """Skips to the next command of type `kind`, and returns its fields and the size of its frame."""
        data = self.next_frame(kind)
        body = fields(data[4 : 4 + int.from_bytes(data[:4], "big")]).get(kind)
        if not isinstance(body, bytes):
            raise RunError(f"a command of type {kind} has no body")
        return fields(body), len(data)

    def next_frame(self, kind: int) -> bytes:
        """Skips to the next command of type `kind`, and returns its frame without decoding it."""
        while True:
            data = self.input.read(int.from_bytes(self.input.read(4), "big"))
            command = data[4 : 4 + int.from_bytes(data[:4], "big")]
            if not command or command[1] in (ERROR, SEND_ERROR):
                raise RunError(f"expected a command of type {kind}: {command or 'the connection is closed'!r}")
            if command[1] == PING:
                self.output.sendall(frame(PONG))
            if command[1] == kind:
                return data

    def request_all(self, requests: Iterable[bytes], response: int, window: int = WINDOW) -> None:
        """Sends `window` requests at a time, and waits for a command of type `response` for each."""
        remaining = iter(requests)
        while batch := list(islice(remaining, window)):
            for request in batch:
                self.output.sendall(request)
            for _ in batch:
                self.expect(response)

    def ping(self) -> None:
        """Keeps the connection alive, without waiting for the response."""
        self.output.sendall(frame(PING))

    def consume(self) -> int:
        """Receives and acknowledges a message, and returns the size of its payload."""
        return len(self.take().payload)

    def take(self) -> Message:
        """Receives and acknowledges a message."""
        data = self.next_frame(MESSAGE)
        end = 4 + int.from_bytes(data[:4], "big")
        command = fields(bytes(fields(data[4:end])[MESSAGE]))
        if data.startswith(CHECKSUM_MAGIC, end):
            end += len(CHECKSUM_MAGIC) + 4
        end += 4 + int.from_bytes(data[end : end + 4], "big")

        message = Message(int(command[1]), bytes(command[2]), data[end:])
        self.output.sendall(frame(ACK, field(1, message.consumer), field(2, 0), field(3, message.encoded_id)))
        return message

    def begin(self) -> Transaction:
        """Begins a transaction with a timeout of an hour."""
        self.output.sendall(frame(NEW_TRANSACTION, field(1, 0), field(2, 3_600_000)))
        response = self._transaction_response(NEW_TRANSACTION_RESPONSE)
        return Transaction(int(response[2]), int(response.get(3, 0)))

    def end(self, transaction: Transaction, *, commits: bool) -> None:
        self.output.sendall(frame(END_TRANSACTION, field(1, 0), transaction.encode(2), field(4, int(not commits))))
        self._transaction_response(END_TRANSACTION_RESPONSE)

    def _transaction_response(self, kind: int) -> dict[int, int | bytes]:
        response, _ = self.expect(kind)
        if 4 in response:
            raise RunError(f"a transaction has failed: {response.get(5)!r}")
        return response


@contextmanager
def connected(url: str, token: str | None = None) -> Iterator[Connection]:
    address = ("127.0.0.1", int(url.rpartition(":")[2]))
    request = CONNECT if token is None else frame(2, CLIENT, field(3, token.encode()), field(5, b"token"))
    with socket.create_connection(address, timeout=120) as stream, stream.makefile("rb") as responses:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = Connection(stream, responses)
        connection.request_all([request], CONNECTED)
        yield connection
