"""Clients for the WebSocket endpoints and the REST producer."""

import base64
import contextlib
import http.client
import json
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

import websocket

from support.admin import Admin, Response
from support.messages import DEADLINE_SECONDS, QUIET_MS

Json = dict[str, Any]


def encode(payload: bytes) -> str:
    return base64.b64encode(payload).decode()


def payloads(messages: list[Json]) -> list[bytes]:
    return [base64.b64decode(message["payload"]) for message in messages]


class Session:
    """An open WebSocket, whose messages are JSON objects."""

    def __init__(self, socket: websocket.WebSocket) -> None:
        self.socket = socket

    def send(self, **fields: object) -> None:
        self.socket.send(json.dumps(fields))

    def receive(self) -> Json:
        message: Json = json.loads(self.socket.recv())
        return message

    def request(self, **fields: object) -> Json:
        self.send(**fields)
        return self.receive()

    def publish(self, values: list[bytes], **fields: object) -> list[str]:
        """Sends messages without waiting in between, and returns their IDs."""
        for index, value in enumerate(values):
            self.send(payload=encode(value), context=str(index), **fields)
        results = sorted((self.receive() for _ in values), key=lambda result: int(result["context"]))
        assert {result["result"] for result in results} == {"ok"}, results
        return [result["messageId"] for result in results]

    def take(self, count: int, *, ack: bool = True) -> list[Json]:
        messages = []
        for _ in range(count):
            messages.append(self.receive())
            if ack:
                self.send(messageId=messages[-1]["messageId"])
        return messages

    def assert_quiet(self) -> None:
        self.socket.settimeout(QUIET_MS / 1000)
        with contextlib.suppress(websocket.WebSocketTimeoutException):
            raise AssertionError(f"unexpected message {self.socket.recv()!r}")
        self.socket.settimeout(DEADLINE_SECONDS)


@contextlib.contextmanager
def open_path(admin: Admin, path: str, query: Mapping[str, object]) -> Iterator[Session]:
    url = f"ws://{urlsplit(admin.url).netloc}/ws/{quote(path)}?{urlencode(query)}"
    socket = websocket.create_connection(url, timeout=DEADLINE_SECONDS, skip_utf8_validation=True)
    try:
        yield Session(socket)
    finally:
        socket.close()


def session(admin: Admin, kind: str, topic: str, **query: object) -> contextlib.AbstractContextManager[Session]:
    """Opens a `producer`, a `reader`, or a `consumer` of the subscription `sub`."""
    suffix = "/sub" if kind == "consumer" else ""
    return open_path(admin, f"v2/{kind}/{topic.replace('://', '/')}{suffix}", query)


def status(admin: Admin, kind: str, topic: str, **query: object) -> int:
    """Returns the status of the response to a handshake."""
    try:
        with session(admin, kind, topic, **query):
            return 101
    except websocket.WebSocketBadStatusException as error:
        return error.status_code


def post(admin: Admin, topic: str, body: Json) -> Response:
    """Sends a request to the REST producer."""
    with contextlib.closing(http.client.HTTPConnection(urlsplit(admin.url).netloc, timeout=30)) as connection:
        path = f"/topics/{topic.replace('://', '/')}"
        connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        return Response(response.status, response.read().decode())
