"""Stock clients that can reach only a load balancer."""

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass

import pytest

from support.cluster.balancer import BINARY_PORT, HTTP_PORT, behind_balancer
from support.cluster.brokers import Broker, Cluster, run_cluster
from support.cluster.load import Load, Topic
from support.cluster.network import Host, separate_hosts
from support.cluster.servers import ROOT, Servers
from support.cluster.waiting import PATIENCE_SECONDS, wait_for

TOPIC = "failover"
MAVEN = ["mvn", "-B", "-q", "--offline", "test"]
FAILOVER_SUITES = {
    "java": [*MAVEN, "-Dtest=FailoverTest"],
    "go": ["go", "test", "-count=1", "-run", "^TestOwnerIsKilled$", "."],
}


@dataclass
class Deployment:
    cluster: Cluster
    balancer: Host
    # The owner of `TOPIC`, and the two other brokers.
    owner: Broker
    others: list[Broker]

    @property
    def url(self) -> str:
        return f"pulsar://{self.balancer.address}:{BINARY_PORT}"

    def relayed(self) -> AbstractContextManager[None]:
        """Sends all clients to the first of the other brokers, so that those of `TOPIC` are certain to be relayed."""
        return behind_balancer(self.cluster, self.balancer, self.others, "first")

    def run_suite(self, language: str, command: list[str]) -> None:
        variables = {
            "PULSAR_URL": self.url,
            "PULSAR_HTTP_URL": f"http://{self.balancer.address}:{HTTP_PORT}",
            "SERVER_KIND": "folio",
            "FAILOVER_TOPIC": TOPIC,
            "FAILOVER_OWNER_PID": str(self.owner.pid),
        }
        subprocess.run(command, cwd=ROOT / "tests/interop" / language, env=os.environ | variables, check=True)


@pytest.fixture
def deployment(servers: Servers, request: pytest.FixtureRequest) -> Iterator[Deployment]:
    prefix = "".join(filter(str.isalpha, request.node.name))[-24:]
    settings = ("clusterRelayEnabled=true", "brokerDeduplicationEnabled=true")
    with separate_hosts(4) as [balancer, *hosts], run_cluster(servers, prefix, hosts, *settings) as cluster:
        owner, *others = cluster.brokers
        cluster.admin("PUT", TOPIC)
        cluster.move(TOPIC, owner)
        yield Deployment(cluster, balancer, owner, others)


@pytest.mark.parametrize("fault", ["kill owner", "pause owner", "stop owner", "move topic", "kill relay", "stop relay"])
def test_python_client(deployment: Deployment, fault: str) -> None:
    cluster, owner = deployment.cluster, deployment.owner
    relay, spare = deployment.others
    faults = {
        "kill owner": owner.kill,
        "pause owner": lambda: owner.send(signal.SIGSTOP),
        "stop owner": owner.stop,
        "move topic": lambda: cluster.move(TOPIC, spare),
        "kill relay": relay.kill,
        "stop relay": relay.stop,
    }

    with deployment.relayed(), cluster.client(relay) as client:
        load = Load(cluster, client, [Topic(TOPIC), Topic("partitioned", partitions=4, batching=True)])
        with load.running():
            time.sleep(2)
            began = time.monotonic()
            faults[fault]()
            # Receipts from before the fault may still be in flight.
            settled = time.monotonic() + 1
            wait_for(lambda: all(stream.next_receipt(settled) for stream in load.streams), "receipts")
            print(f"\n{fault}: all producers had receipts within {time.monotonic() - began:.1f} s.")
            cluster.admin("GET", f"{TOPIC}/stats")
        print(load.verify(client))


@pytest.mark.parametrize("language", FAILOVER_SUITES)
def test_owner_is_killed_under(deployment: Deployment, language: str) -> None:
    with deployment.relayed():
        deployment.run_suite(language, FAILOVER_SUITES[language])
    assert deployment.owner.wait() == -9, "the test was skipped"


def test_transactions_and_watchers(deployment: Deployment) -> None:
    cluster = deployment.cluster
    with behind_balancer(cluster, deployment.balancer, cluster.brokers, "roundrobin"):
        deployment.run_suite("java", [*MAVEN, "-Dtest=TransactionTest#outcome*,WatcherTest"])


def test_shell_commands_wait_for_a_new_owner(deployment: Deployment) -> None:
    def folio(*arguments: str, text: str = "") -> str:
        command = [os.environ["FOLIO_BIN"], *arguments, f"--url={deployment.url}"]
        return subprocess.check_output(command, input=text, text=True, timeout=PATIENCE_SECONDS)

    with deployment.relayed():
        folio("produce", TOPIC, text="before\n")
        deployment.owner.kill()
        folio("produce", TOPIC, text="after\n")
        assert folio("consume", TOPIC, "--from=earliest", "--count=2") == "before\nafter\n"


def test_admin_request_waits_for_a_new_owner(deployment: Deployment) -> None:
    with deployment.relayed():
        deployment.owner.send(signal.SIGSTOP)
        deployment.cluster.admin("PUT", f"{TOPIC}/subscription/late")
