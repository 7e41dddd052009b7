"""A loopback proxy that counts HTTP requests, delays each one, and can throttle some or leave them unanswered.

Bodies are moved with `splice`, so they stay in the kernel and cost little CPU time.
"""

import fcntl
import os
import re
import socket
import socketserver
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

PIPE_BYTES = 1 << 20
SLOW_DOWN = (
    b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\n\r\n"
    b"<Error><Code>SlowDown</Code><Message>Reduce your request rate.</Message></Error>"
)


class Proxy(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 1024

    def __init__(self, target_url: str, delay: float) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        target = urlsplit(target_url)
        self.target = (target.hostname, target.port or 80)
        self.delay = delay
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        # The arrival time and method of each request.
        self.requests: list[tuple[float, str]] = []
        # For each of these patterns, the next request whose head matches it is discarded without a response.
        self.to_ignore: list[bytes] = []
        # For this many seconds from the first request, each request is refused as S3 refuses too many.
        self.throttled_seconds = 0.0

    def is_throttling(self) -> bool:
        return time.monotonic() < self.requests[0][0] + self.throttled_seconds

    def ignores(self, head: bytes) -> bool:
        for pattern in self.to_ignore:
            if re.match(pattern, head):
                with suppress(ValueError):
                    self.to_ignore.remove(pattern)
                    return True
        return False

    def count(self, method: str, start: float = 0, end: float = float("inf")) -> int:
        """Returns the number of requests that arrived between two values of `time.monotonic`."""
        return sum(start <= at < end and seen == method for at, seen in self.requests)


class _Connection(socketserver.BaseRequestHandler):
    server: Proxy

    def handle(self) -> None:
        with socket.create_connection(self.server.target) as upstream:
            for end in (self.request, upstream):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(target=_forward_responses, args=(upstream, self.request), daemon=True)
            responses.start()
            with _forwarding_to(upstream) as pipe:
                while head := _read_head(self.request):
                    self.server.requests.append((time.monotonic(), head.split(b" ", 1)[0].decode()))
                    if self.server.is_throttling():
                        self.request.sendall(SLOW_DOWN)
                        break
                    if self.server.ignores(head):
                        while self.request.recv(PIPE_BYTES):
                            pass
                        break
                    assert b"\r\ntransfer-encoding:" not in head.lower(), "chunked requests are not supported"
                    length = re.search(rb"\r\ncontent-length: *(\d+)", head, re.IGNORECASE)
                    time.sleep(self.server.delay)
                    upstream.sendall(head)
                    left = int(length[1]) if length else 0
                    while left and (moved := _splice(self.request, pipe, upstream, left)):
                        left -= moved
            responses.join()


def _read_head(source: socket.socket) -> bytes:
    """Reads a request's head and nothing after it. Returns no bytes at the end of the stream."""
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        if not (available := source.recv(4096, socket.MSG_PEEK)):
            return b""
        end = (head + available).find(b"\r\n\r\n")
        head += source.recv(len(available) if end < 0 else end + 4 - len(head))
    return head


def _forward_responses(upstream: socket.socket, client: socket.socket) -> None:
    with _forwarding_to(client) as pipe:
        while _splice(upstream, pipe, client, PIPE_BYTES):
            pass


@contextmanager
def _forwarding_to(sink: socket.socket) -> Iterator[tuple[int, int]]:
    """Provides a pipe for `_splice`. After the block, or a socket error in it, ends the stream to `sink`."""
    pipe = os.pipe()
    # An unprivileged user's pipes have a quota, beyond which they keep their default size.
    with suppress(OSError):
        fcntl.fcntl(pipe[1], fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    try:
        with suppress(OSError):
            yield pipe
    finally:
        for end in pipe:
            os.close(end)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_WR)


def _splice(source: socket.socket, pipe: tuple[int, int], sink: socket.socket, limit: int) -> int:
    """Moves up to `limit` bytes and returns their number, which is 0 at the end of the stream."""
    left = moved = os.splice(source.fileno(), pipe[1], limit)
    while left:
        left -= os.splice(pipe[0], sink.fileno(), left)
    return moved


@contextmanager
def run_proxy(target_url: str, delay: float) -> Iterator[Proxy]:
    """Runs a proxy that adds `delay` seconds to each request, for the duration of a `with` block."""
    with Proxy(target_url, delay) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
