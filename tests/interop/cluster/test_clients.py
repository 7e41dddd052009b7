"""Clients keep working when the owner of their topic is killed."""

import os
import signal
import subprocess
import time
from collections.abc import Iterator

import pytest

from support.cluster.brokers import Cluster, run_cluster
from support.cluster.servers import ROOT, Servers
from support.cluster.waiting import PATIENCE_SECONDS

SUITES = {
    "java": ["mvn", "-B", "-q", "test", "-Dtest=FailoverTest"],
    "go": ["go", "test", "-count=1", "-run", "^TestOwnerIsKilled$", "."],
}


@pytest.fixture
def cluster(servers: Servers, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    prefix = "".join(filter(str.isalpha, request.node.name))[-24:]
    with run_cluster(servers, prefix, 2, "brokerDeduplicationEnabled=true") as cluster:
        yield cluster


@pytest.mark.parametrize("language", SUITES)
def test_stock_client(cluster: Cluster, language: str) -> None:
    owner = cluster.owner("failover")
    [other] = (broker for broker in cluster.brokers if broker is not owner)
    variables = {"PULSAR_URL": f"{owner.url},{other.address}", "PULSAR_HTTP_URL": other.http_url}
    variables |= {"FAILOVER_TOPIC": "failover", "FAILOVER_OWNER_PID": str(owner.pid)}
    subprocess.run(SUITES[language], cwd=ROOT / "tests/interop" / language, env=os.environ | variables, check=True)
    assert owner.wait() == -9, "the test was skipped"


def test_shell_commands(cluster: Cluster) -> None:
    owner = cluster.owner("lines")
    [other] = (broker for broker in cluster.brokers if broker is not owner)
    folio, url = os.environ["FOLIO_BIN"], f"--url={other.url}, {owner.url}"
    consume = [folio, "consume", "lines", url, "--from=earliest", "--count=4"]
    with (
        subprocess.Popen([folio, "produce", "lines", url], stdin=subprocess.PIPE, text=True) as producer,
        subprocess.Popen(consume, stdout=subprocess.PIPE, text=True) as consumer,
    ):
        assert producer.stdin and consumer.stdout
        try:
            for line in ("first", "moved", "killed", "paused"):
                if line == "moved":
                    cluster.move("lines", other)
                elif line == "killed":
                    other.kill()
                elif line == "paused":
                    other.start()
                    cluster.move("lines", other)
                    time.sleep(2)
                    other.send(signal.SIGSTOP)
                print(line, file=producer.stdin, flush=True)
                assert consumer.stdout.readline() == f"{line}\n"
            producer.stdin.close()
            assert (producer.wait(PATIENCE_SECONDS), consumer.wait(PATIENCE_SECONDS)) == (0, 0)
        finally:
            producer.kill()
            consumer.kill()
