"""A Folio server for one test, and the names that the tests give to its topics and clients."""

import http.client
import json
import os
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pulsar

from support import server as launcher

# Names that would be markup in a page, or would end a label or a line in the metrics.
TOPIC = "persistent://public/default/<img src=x onerror=alert(1)>\"'&amp;\\ é漢"
SUBSCRIPTION = '</bdi><script>alert(2)</script>"} 1\nforged_metric{a="\\n'
CONSUMER = "<style>*{display:none}</style>\u202e"


class Server(launcher.Server):
    def is_ready(self) -> bool:
        # The health check would need a token in the tests that enable authentication.
        return launcher.is_listening(self.http_port)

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
def serving(directory: Path, *settings: str) -> Iterator[Server]:
    """Runs a server on free loopback ports, and kills it at the end, without a clean shutdown."""
    server = Server([os.environ["FOLIO_BIN"], "serve", *(f"--set={each}" for each in settings)], directory)
    try:
        server.ensure_running()
        yield server
    finally:
        server.kill()
        # pytest shows this output if the test has failed.
        print(server.log_text())
