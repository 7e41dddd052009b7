"""A minimal client of the WebSocket API."""

import base64
import json
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from io import BufferedReader
from typing import Any

from harness import RunError

FINAL, TEXT, CLOSE, PING = 0x80, 1, 8, 9
MASKED = 0x80


@dataclass(frozen=True)
class Session:
    output: socket.socket
    input: BufferedReader

    def send(self, message: dict[str, str]) -> None:
        text = json.dumps(message).encode()
        if len(text) < 126:
            length = bytes([MASKED | len(text)])
        elif len(text) < 1 << 16:
            length = struct.pack(">BH", MASKED | 126, len(text))
        else:
            length = struct.pack(">BQ", MASKED | 127, len(text))

        # A mask of zeros leaves the text as it is.
        self.output.sendall(bytes([FINAL | TEXT]) + length + bytes(4) + text)

    def receive(self) -> dict[str, Any]:
        fragments = []
        while head := self.input.read(2):
            length = head[1]
            if length >= 126:
                length = int.from_bytes(self.input.read(2 if length == 126 else 8), "big")
            payload = self.input.read(length)

            kind = head[0] & ~FINAL
            if kind == CLOSE:
                raise RunError(f"the server has closed a WebSocket: {payload[2:]!r}")
            if kind != PING:
                fragments.append(payload)
                if head[0] & FINAL:
                    message: dict[str, Any] = json.loads(b"".join(fragments))
                    return message
        raise RunError("the connection of a WebSocket is closed")

    def publish(self, payload: bytes) -> None:
        self.send({"payload": base64.b64encode(payload).decode()})
        result = self.receive()
        if result["result"] != "ok":
            raise RunError(f"a WebSocket message was not stored: {result}")

    def take(self) -> bytes:
        """Receives and acknowledges a message, and returns its payload."""
        message = self.receive()
        self.send({"messageId": message["messageId"]})
        return base64.b64decode(message["payload"])


@contextmanager
def opened(port: int, kind: str, name: str) -> Iterator[Session]:
    """Opens a `producer` of the topic `name`, or a `consumer` if the name is `TOPIC/SUBSCRIPTION`."""
    lines = [
        f"GET /ws/v2/{kind}/persistent/public/default/{name} HTTP/1.1",
        "Host: localhost",
        "Connection: Upgrade",
        "Upgrade: websocket",
        "Sec-WebSocket-Version: 13",
        f"Sec-WebSocket-Key: {base64.b64encode(bytes(16)).decode()}",
    ]
    with socket.create_connection(("127.0.0.1", port), timeout=120) as stream, stream.makefile("rb") as responses:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        stream.sendall("\r\n".join([*lines, "", ""]).encode())
        status = responses.readline()
        if b" 101 " not in status:
            raise RunError(f"a WebSocket was refused: {status!r}")
        while responses.readline().strip():
            pass
        yield Session(stream, responses)
