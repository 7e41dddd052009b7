"""A TCP forwarder that stands in for the port mapping of a container."""

import contextlib
import socket
import socketserver
import threading
from collections.abc import Iterator
from urllib.parse import urlsplit


class Forwarder(socketserver.ThreadingTCPServer):
    """Forwards connections from a free loopback port to a server and records the bytes in each direction."""

    daemon_threads = True

    def __init__(self, service_url: str) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        target = urlsplit(service_url)
        self.target = (target.hostname, target.port or 6650)
        self.url = f"pulsar://127.0.0.1:{self.server_address[1]}"
        # One buffer for each connection.
        self.to_server: list[bytearray] = []
        self.to_client: list[bytearray] = []
        self.sockets: list[socket.socket] = []
        # While this is set, what the server sends is discarded.
        self.muted = threading.Event()

    def drop_connections(self) -> None:
        """Closes the current connections. New connections are still accepted."""
        while self.sockets:
            with contextlib.suppress(OSError):
                self.sockets.pop().shutdown(socket.SHUT_RDWR)


class _Connection(socketserver.BaseRequestHandler):
    server: Forwarder

    def handle(self) -> None:
        with socket.create_connection(self.server.target) as upstream:
            self.server.sockets += [self.request, upstream]
            arguments = (upstream, self.request, self.server.to_client, self.server.muted)
            replies = threading.Thread(target=_copy, args=arguments, daemon=True)
            replies.start()
            _copy(self.request, upstream, self.server.to_server, threading.Event())
            replies.join()


def _copy(source: socket.socket, sink: socket.socket, records: list[bytearray], muted: threading.Event) -> None:
    record = bytearray()
    records.append(record)
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            record += data
            if not muted.is_set():
                sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def forward(service_url: str) -> Iterator[Forwarder]:
    """Runs a forwarder to a server for the duration of a `with` block."""
    with Forwarder(service_url) as forwarder:
        threading.Thread(target=forwarder.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield forwarder
        finally:
            forwarder.shutdown()
            forwarder.drop_connections()
