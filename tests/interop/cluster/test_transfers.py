"""Kills brokers while Transfers.java moves money in transactions. Each input must yield one debit and one credit."""

import json
import os
import random
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.cluster.brokers import Broker, free_ports, request, run_cluster
from support.cluster.java import start_java
from support.cluster.network import Host
from support.cluster.servers import Servers
from support.cluster.waiting import wait_for

KILLS = int(os.environ.get("FOLIO_KILLS", "50"))
COMMITS_BETWEEN_KILLS = 30
DEDUPLICATION = "brokerDeduplicationEnabled=true"
INPUTS = ["transfers-0", "transfers-1"]
# Topics with their namespaces. The owner of the last one is the clients' coordinator.
TOPICS = [(topic, "public/default") for topic in [*INPUTS, *(f"accounts-{index}" for index in range(4))]]
TOPICS.append(("transaction_coordinator_assign-partition-0", "pulsar/system"))

pytestmark = pytest.mark.timeout(600 + 120 * KILLS)


class Transfers:
    """The running Java program."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        assert process.stdin and process.stdout
        self._process, self._requests, self._responses = process, process.stdin, process.stdout

    def commits(self) -> int:
        print(file=self._requests, flush=True)
        line = self._responses.readline()
        assert line, f"the program exited with code {self._process.wait()}"
        return int(line)

    def wait_for_commits(self) -> None:
        target = self.commits() + COMMITS_BETWEEN_KILLS
        wait_for(lambda: self.commits() >= target, lambda: f"commit {target}; there are {self.commits()}")

    def audit(self) -> str:
        """Lets the program finish and audit the accounts, and returns its summary."""
        self._requests.close()
        summary = self._responses.read().strip()
        assert self._process.wait() == 0, "the audit failed"
        return summary


def backlog(broker: Broker, topic: str) -> int | None:
    status, body = request("GET", f"{broker.http_url}/admin/v2/persistent/public/default/{topic}/stats")
    return int(json.loads(body)["subscriptions"]["workers"]["msgBacklog"]) if status == 200 else None


@contextmanager
def run_transfers(brokers: Sequence[Broker], log: Path) -> Iterator[Transfers]:
    """Runs the program for the duration of a `with` block, and then checks the result."""
    url = "pulsar://" + ",".join(broker.address for broker in brokers)
    with start_java("Transfers", log, url) as process:
        began = time.monotonic()
        try:
            transfers = Transfers(process)
            transfers.wait_for_commits()
            yield transfers
            summary = transfers.audit()
        finally:
            process.kill()
    wait_for(lambda: all(backlog(brokers[0], topic) == 0 for topic in INPUTS), "every input to be acknowledged")
    print(f"{time.monotonic() - began:.0f} s: {summary}")


def announce(number: int, victim: Broker, transfers: Transfers) -> None:
    print(f"{time.strftime('%H:%M:%S', time.gmtime())} kill {number}: {victim.name}, {transfers.commits()} commits")


def test_single_server(servers: Servers, pytestconfig: pytest.Config) -> None:
    rng = random.Random(pytestconfig.getoption("seed"))
    arguments = ["--data", str(servers.directory / "single"), "--log", "info", f"--set={DEDUPLICATION}"]
    server = Broker("single", arguments, free_ports(), servers.directory, Host())
    try:
        server.start()
        with run_transfers([server], servers.directory / "single-client.log") as transfers:
            for number in range(1, KILLS + 1):
                time.sleep(rng.uniform(0, 0.5))
                announce(number, server, transfers)
                server.assert_running()
                server.kill()
                if number % 5 == 0:
                    # The transactions with the shorter timeout expire meanwhile.
                    time.sleep(2)
                server.start()
                transfers.wait_for_commits()
        server.stop()
    finally:
        server.kill()
    assert "panicked" not in server.log_text()


def test_cluster(servers: Servers, pytestconfig: pytest.Config) -> None:
    rng = random.Random(pytestconfig.getoption("seed"))
    with (
        run_cluster(servers, "transfers", 3, DEDUPLICATION) as cluster,
        run_transfers(cluster.brokers, servers.directory / "transfers-client.log") as transfers,
    ):
        for number in range(1, KILLS + 1):
            victim = cluster.owner(*TOPICS[number % len(TOPICS)])
            time.sleep(rng.uniform(0, 0.5))
            announce(number, victim, transfers)
            victim.assert_running()
            victim.kill()
            if number % 2 == 0:
                # The other brokers must carry on without it.
                for topic in TOPICS:
                    cluster.owner(*topic)
                transfers.wait_for_commits()
            victim.start()
            transfers.wait_for_commits()


def test_rolling_upgrade(servers: Servers) -> None:
    """Replaces each broker of the last release, then one of them back, and then that one again."""
    old, new = os.environ["FOLIO_OLD_BIN"], os.environ["FOLIO_BIN"]
    with (
        run_cluster(servers, "transfers-upgrade", 3, DEDUPLICATION, binary=old) as cluster,
        run_transfers(cluster.brokers, servers.directory / "upgrade-client.log") as transfers,
    ):
        for number, (index, binary) in enumerate([(0, new), (1, new), (2, new), (0, old), (0, new)], start=1):
            victim = cluster.brokers[index]
            announce(number, victim, transfers)
            victim.kill()
            victim.binary = binary
            victim.start()
            for _ in range(5):
                transfers.wait_for_commits()
