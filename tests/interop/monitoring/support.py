"""A Folio server for one test, and the names that the tests give to its topics and clients."""

import http.client
import json
import os
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pulsar

# Names that would be markup in a page, or would end a label or a line in the metrics.
TOPIC = "persistent://public/default/<img src=x onerror=alert(1)>\"'&amp;\\ é漢"
SUBSCRIPTION = '</bdi><script>alert(2)</script>"} 1\nforged_metric{a="\\n'
CONSUMER = "<style>*{display:none}</style>\u202e"


@dataclass(frozen=True)
class Server:
    url: str
    http_address: str

    def request(self, method: str, path: str, body: object = None) -> str:
        with closing(http.client.HTTPConnection(self.http_address, timeout=60)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body))
            response = connection.getresponse()
            text = response.read().decode()
        assert response.status < 300, text
        return text

    def page(self, path: str = "") -> str:
        """Returns the URL of the overview, or of a page of a topic in the default namespace."""
        return f"http://{self.http_address}/" + (path and f"console/persistent/public/default/{path}")

    def client(self) -> pulsar.Client:
        return pulsar.Client(self.url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.1)


@contextmanager
def serving(data: Path, *settings: str) -> Iterator[Server]:
    """Runs a server on free loopback ports, and kills it at the end, without a clean shutdown."""
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        port, http_port = first.getsockname()[1], second.getsockname()[1]
    flags = ["--data", str(data), "--listen", f"127.0.0.1:{port}", "--http", f"127.0.0.1:{http_port}"]
    process = subprocess.Popen([os.environ["FOLIO_BIN"], "serve", *flags, *(f"--set={each}" for each in settings)])

    def is_listening() -> bool:
        assert process.poll() is None, "the server has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", http_port)) == 0

    try:
        wait_until(is_listening)
        yield Server(f"pulsar://127.0.0.1:{port}", f"127.0.0.1:{http_port}")
    finally:
        process.kill()
        process.wait()
