"""A proxy that records the requests to an admin port."""

import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass


@dataclass(frozen=True)
class CountingProxy:
    url: str
    # The first line of each request.
    requests: list[str]


def relay(source: socket.socket, destination: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(1 << 16):
            destination.sendall(data)
        destination.shutdown(socket.SHUT_RDWR)


@contextmanager
def counting_proxy(port: int) -> Iterator[CountingProxy]:
    """Forwards to `port` on loopback. A request with a body must have a `Content-Length`."""
    requests: list[str] = []

    class Handler(socketserver.StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self) -> None:
            with socket.create_connection(("127.0.0.1", port)) as upstream, suppress(OSError):
                threading.Thread(target=relay, args=(upstream, self.connection), daemon=True).start()
                while head := self.rfile.readline():
                    requests.append(head.decode().strip())
                    length = 0
                    while (line := self.rfile.readline()).strip():
                        head += line
                        if line.lower().startswith(b"content-length:"):
                            length = int(line.partition(b":")[2])
                    upstream.sendall(head + line + self.rfile.read(length))
                upstream.shutdown(socket.SHUT_RDWR)

    class Listener(socketserver.ThreadingTCPServer):
        daemon_threads = True
        request_queue_size = 128

    with Listener(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        try:
            yield CountingProxy(f"http://127.0.0.1:{listener.server_address[1]}", requests)
        finally:
            listener.shutdown()
