"""A minimal client of the binary protocol, which can hold thousands of producers or consumers on one connection."""

import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from io import BufferedReader
from itertools import islice

from harness import RunError
from harness.frames import CONNECT, field, frame

CONNECTED, SUBSCRIBE, PRODUCER, SEND, SEND_RECEIPT, SEND_ERROR, MESSAGE, ACK, FLOW = 3, 4, 5, 6, 7, 8, 9, 10, 11
SUCCESS, ERROR, CLOSE_PRODUCER, CLOSE_CONSUMER, PRODUCER_SUCCESS, PING, PONG = 13, 14, 15, 16, 17, 18, 19
LOOKUP, LOOKUP_RESPONSE = 23, 24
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


def subscribe(topic: str, index: int, kind: str = "Exclusive") -> bytes:
    """Encodes the request for the consumer `index` of the topic's only subscription, which starts at the beginning."""
    names = field(1, topic.encode()), field(2, b"subscription")
    ids = field(4, index), field(5, index)
    return frame(SUBSCRIBE, *names, field(3, SUBSCRIPTION_TYPES[kind]), *ids, field(13, 1))


def lookup(topic: str, index: int) -> bytes:
    return frame(LOOKUP, field(1, topic.encode()), field(2, index))


def producer(topic: str, index: int) -> bytes:
    return frame(PRODUCER, field(1, topic.encode()), field(2, index), field(3, index))


def close(kind: int, index: int) -> bytes:
    return frame(kind, field(1, index), field(2, index))


def flow(index: int, permits: int = 1_000) -> bytes:
    return frame(FLOW, field(1, index), field(2, permits))


def send(index: int, sequence: int, payload: bytes) -> bytes:
    """Encodes a message of the producer `index`, with a key of its own and without a checksum."""
    command = frame(SEND, field(1, index), field(2, sequence))[4:]
    metadata = field(1, b"raw") + field(2, sequence) + field(3, 1) + field(6, b"%d" % sequence)
    head = command + struct.pack(">I", len(metadata)) + metadata
    return struct.pack(">I", len(head) + len(payload)) + head + payload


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
        """Receives and acknowledges a message, and returns the size of its frame."""
        message, size = self.expect(MESSAGE)
        self.output.sendall(frame(ACK, field(1, message[1]), field(2, 0), field(3, message[2])))
        return size


@contextmanager
def connected(url: str) -> Iterator[Connection]:
    address = ("127.0.0.1", int(url.rpartition(":")[2]))
    with socket.create_connection(address, timeout=120) as stream, stream.makefile("rb") as responses:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = Connection(stream, responses)
        connection.request_all([CONNECT], CONNECTED)
        yield connection
