"""Runs a `folio serve` whose memory and CPU time are measured."""

import http.client
import json
import resource
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from harness import RunError, launcher, usage

MIB = 1 << 20
TOPICS = "/admin/v2/persistent/public/default"


class Http:
    """An HTTP connection that stays open between requests."""

    def __init__(self, port: int, token: str | None = None) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=120)
        self._headers = {"Content-Type": "application/json"}
        if token is not None:
            self._headers["Authorization"] = f"Bearer {token}"

    def send(self, method: str, path: str, body: object = None) -> http.client.HTTPResponse:
        """Sends `body` as JSON, and returns a successful response, which the caller must read."""
        self._connection.request(method, path, None if body is None else json.dumps(body), self._headers)
        response = self._connection.getresponse()
        if response.status >= 300:
            raise RunError(f"{method} {path}: {response.status} {response.read()!r}")
        return response

    def call(self, method: str, path: str, body: object = None) -> bytes:
        return self.send(method, path, body).read()

    def close(self) -> None:
        self._connection.close()


def call(port: int, method: str, path: str, body: object = None, token: str | None = None) -> bytes:
    """Sends one request on a new connection, and returns the body of the response."""
    with closing(Http(port, token)) as connection:
        return connection.call(method, path, body)


class Server(launcher.Server):
    def is_ready(self) -> bool:
        # Unlike a health check, this adds nothing to the memory before a measurement.
        return launcher.is_listening(self.http_port)

    def reset_peak(self) -> None:
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")

    def cpu_seconds(self) -> float:
        return usage.cpu_seconds(self.pid)

    def request(self, method: str, paths: list[str]) -> int:
        """Sends requests on one connection, and returns the total size of the responses."""
        size = 0
        with closing(Http(self.http_port)) as connection:
            for path in paths:
                response = connection.send(method, path)
                while chunk := response.read(MIB):
                    size += len(chunk)
        return size


def raise_file_limit() -> None:
    """Lets this process, and the servers that it starts, open as many files as the system allows."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


@contextmanager
def serving(folio: Path, *arguments: str) -> Iterator[Server]:
    """Starts a server on a new directory, and renders its metrics once so that their code is loaded."""
    with tempfile.TemporaryDirectory(prefix="folio-memory-") as directory:
        server = Server([folio.resolve(), "serve", *arguments], Path(directory))
        try:
            server.ensure_running()
            server.request("GET", ["/metrics"])
            yield server
        finally:
            server.kill()
