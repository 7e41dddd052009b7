"""Starts, stops and queries the brokers of a cluster."""

import http.client
import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import pulsar

from support.cluster.network import Host
from support.cluster.servers import Servers
from support.cluster.waiting import PATIENCE_SECONDS, wait_for
from support.server import Process

# Below the ephemeral range, so that no outgoing connection takes the port of a broker that is restarting.
PORTS = range(23100, 24000)
MAX_REDIRECTS = 5


def request(method: str, url: str, body: object = None, timeout: float = 60) -> tuple[int, str]:
    """Sends a request, follows redirects, and returns the status and the body. The status is 0 if none came."""
    for _ in range(MAX_REDIRECTS):
        target = urlsplit(url)
        connection = http.client.HTTPConnection(target.netloc, timeout=timeout)
        try:
            path = target._replace(scheme="", netloc="").geturl()
            text = None if body is None else json.dumps(body)
            connection.request(method, path, text, {"Content-Type": "application/json"})
            response = connection.getresponse()
            if response.status != 307:
                return response.status, response.read().decode()
            url = response.headers["Location"]
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)
        finally:
            connection.close()
    return 0, "too many redirects"


def free_ports() -> Iterator[int]:
    for port in PORTS:
        with suppress(OSError):
            socket.create_server(("127.0.0.1", port)).close()
            yield port


class Broker(Process):
    """A `folio serve` process. Every start uses the same ports."""

    def __init__(self, name: str, arguments: list[str], ports: Iterator[int], directory: Path, host: Host) -> None:
        super().__init__(directory / f"{name}.log")
        self.name = name
        self.host = host
        self.binary = os.environ["FOLIO_BIN"]
        self.address = f"{host.address}:{next(ports)}"
        self.id = f"{host.address}:{next(ports)}"
        self.url = f"pulsar://{self.address}"
        self.http_url = f"http://{self.id}"

        self._arguments = ["serve", *arguments, "--listen", self.address, "--http", self.id]
        if host.enter:
            # Nothing outside the test's own namespaces can reach it.
            self._arguments.append("--allow-unauthenticated")

    def spawn(self, *settings: str) -> None:
        """Starts the process with additional `KEY=VALUE` settings."""
        command = [*self.host.enter, self.binary, *self._arguments, *(f"--set={setting}" for setting in settings)]
        self.launch(command, cwd=self.log.parent)

    def start(self, *settings: str) -> None:
        """Starts the process and waits until it is healthy."""
        self.spawn(*settings)
        self.wait_until_ready(self.is_healthy)

    def is_healthy(self) -> bool:
        self.assert_running()
        return request("GET", f"{self.http_url}/admin/v2/brokers/health", timeout=10)[0] == 200

    def stop(self) -> None:
        """Stops the broker gracefully."""
        self.send(signal.SIGTERM)
        code = self.wait()
        if code != 0:
            raise self.error(f"stopped with code {code}")


class Cluster:
    """Brokers that share a prefix in the bucket and in etcd. Topics are named within `public/default`."""

    def __init__(self, servers: Servers, prefix: str, hosts: Sequence[Host], settings: tuple[str, ...]) -> None:
        self.servers = servers
        self.prefix = prefix
        self.store = [f"s3://{servers.bucket}/{prefix}", "--etcd", servers.etcd, f"--set=etcdPrefix=/{prefix}/"]
        arguments = ["--storage", *self.store, "--log", "info", *(f"--set={setting}" for setting in settings)]
        ports = free_ports()
        self.brokers = [
            Broker(f"{prefix}-{index}", arguments, ports, servers.directory, host) for index, host in enumerate(hosts)
        ]

    def start(self, *settings: str) -> None:
        """Starts all brokers at once, and waits until they are healthy."""
        for broker in self.brokers:
            broker.spawn(*settings)
        for broker in self.brokers:
            broker.wait_until_ready(broker.is_healthy)

    def run_tool(self, command: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs `folio repair` or `folio release` on the cluster."""
        line = [os.environ["FOLIO_BIN"], command, *self.store, *arguments]
        return subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)

    def copies(self) -> set[str]:
        """Returns the names of the objects that have copies of etcd."""
        return {name for name in self.servers.objects(self.prefix) if "/backups/" in name}

    def started(self) -> list[Broker]:
        return [broker for broker in self.brokers if broker.is_started]

    @contextmanager
    def client(self, *brokers: Broker) -> Iterator[pulsar.Client]:
        """Opens a stock client that knows the given brokers, or all that are started."""
        addresses = ",".join(broker.address for broker in brokers or self.started())
        log = pulsar.FileLogger(pulsar.LoggerLevel.Info, str(self.servers.directory / "client.log"))
        client = pulsar.Client(f"pulsar://{addresses}", logger=log)
        try:
            yield client
        except BaseException:
            # Closing would wait for brokers that may be down.
            client.shutdown()
            raise
        client.close()

    def lookup(self, topic: str, through: Broker, namespace: str = "public/default") -> Broker | None:
        """Returns the owner that a lookup names, or `None` if the lookup fails."""
        url = f"{through.http_url}/lookup/v2/topic/persistent/{namespace}/{topic}"
        # A redirect can lead to a paused broker.
        status, body = request("GET", url, timeout=1)
        if status != 200:
            return None
        return {broker.url: broker for broker in self.brokers}[json.loads(body)["brokerUrl"]]

    def owner(self, topic: str, namespace: str = "public/default") -> Broker:
        """Waits until a lookup names a broker that is started, and returns that."""

        def probe() -> Broker | None:
            owner = self.lookup(topic, self.started()[0], namespace)
            return owner if owner and owner.is_started else None

        return wait_for(probe, f"an owner of {topic}")

    def admin(self, method: str, topic_route: str, body: object = None) -> None:
        """Sends an admin request about a topic, which must succeed."""
        url = f"{self.started()[0].http_url}/admin/v2/persistent/public/default/{topic_route}"
        status, text = request(method, url, body)
        assert status in (200, 204), f"{method} {url}: {status} {text}"

    def move(self, topic: str, to: Broker, namespace: str = "public/default") -> None:
        """Transfers the bundle of a topic that exists."""
        _, bundle = request("GET", f"{to.http_url}/lookup/v2/topic/persistent/{namespace}/{topic}/bundle")
        url = f"{to.http_url}/admin/v2/namespaces/{namespace}/{bundle}/unload?destinationBroker={to.id}"
        assert request("PUT", url) == (204, "")

    def bucket_bytes(self) -> int:
        return sum(item.size for item in self.servers.objects(self.prefix).values())


@contextmanager
def run_cluster(
    servers: Servers, prefix: str, hosts: int | Sequence[Host], *settings: str, binary: str | None = None
) -> Iterator[Cluster]:
    """Runs a new cluster for the duration of a `with` block. Fails if a broker panics or exits on its own."""
    cluster = Cluster(servers, prefix, [Host()] * hosts if isinstance(hosts, int) else hosts, settings)
    try:
        for broker in cluster.brokers:
            broker.binary = binary or broker.binary
        cluster.start()
        yield cluster
        for broker in cluster.started():
            broker.assert_running()
    finally:
        for broker in cluster.brokers:
            broker.kill()
        servers.erase_objects(prefix)
    for broker in cluster.brokers:
        assert "panicked" not in broker.log_text(), f"{broker.name} panicked"
