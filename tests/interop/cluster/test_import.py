"""`folio import` turns the store of a killed server into a cluster. It follows docs/server/import.md."""

import os
import subprocess
from contextlib import closing
from pathlib import Path

import pulsar

from support.cluster.brokers import Cluster, request, run_cluster
from support.cluster.collection import SETTINGS, wait_until_smaller
from support.cluster.servers import Servers
from support.cluster.traffic import Stream, consume, publish
from support.cluster.waiting import PATIENCE_SECONDS, wait_for
from support.server import Server

# With this budget, the import records its position after every 8 MiB.
BUDGET = "--set=memoryBudgetMB=16"
BULK_MESSAGES = 1000
BULK_BYTES = BULK_MESSAGES * 100_000
SMALL_LEDGERS = ("managedLedgerMinLedgerRolloverTimeMinutes=0", "managedLedgerMaxEntriesPerLedger=50")
RETAIN_ALL = ("defaultRetentionTimeInMinutes=-1", "defaultRetentionSizeInMB=-1")


def fill(directory: Path, bulk: Stream, small: list[Stream]) -> Path:
    """Returns the store of a killed server. Only the small topics have a subscription."""
    settings = (f"--set={setting}" for setting in (*SMALL_LEDGERS, *RETAIN_ALL))
    server = Server([os.environ["FOLIO_BIN"], "serve", *settings], directory)
    try:
        server.ensure_running()
        for stream in small:
            url = f"{server.http_url}/admin/v2/persistent/public/default/{stream.name}/subscription/all"
            assert request("PUT", url) == (204, "")

        log = pulsar.FileLogger(pulsar.LoggerLevel.Info, str(directory / "client.log"))
        with closing(pulsar.Client(server.url, logger=log)) as client:
            publish(client, {bulk: BULK_MESSAGES // 20}, rounds=20)
            publish(client, dict.fromkeys(small, 2), rounds=1)
    finally:
        server.kill()
    return directory / "data"


def import_command(cluster: Cluster, source: Path) -> list[str]:
    return [os.environ["FOLIO_BIN"], "import", str(source), "--storage", *cluster.store, BUDGET]


def run(command: list[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)


def assert_no_broker_starts(cluster: Cluster) -> None:
    """Tries this release, and the one that `FOLIO_OLD_BIN` names."""
    causes = {os.environ["FOLIO_BIN"]: "let `folio import` finish"}
    if "FOLIO_OLD_BIN" in os.environ:
        causes[os.environ["FOLIO_OLD_BIN"]] = "was not written by Folio"

    for binary, cause in causes.items():
        for command in (["serve", "--listen=127.0.0.1:0", "--http=127.0.0.1:0", "--storage"], ["repair"]):
            refused = run([binary, *command, *cluster.store])
            assert refused.returncode == 2 and cause in refused.stderr, refused


def test_a_killed_import_resumes(servers: Servers, tmp_path: Path) -> None:
    bulk = Stream("bulk", size=BULK_BYTES // BULK_MESSAGES)
    small = [Stream(f"small-{index}") for index in range(200)]
    source = fill(tmp_path, bulk, small)

    with run_cluster(servers, "import", 1, *SETTINGS) as cluster:
        command = import_command(cluster, source)
        refused = run(command)
        assert refused.returncode == 2 and "stop all brokers" in refused.stderr, refused
        cluster.brokers[0].stop()

        with subprocess.Popen([*command, "--quiet"]) as attempt:
            try:
                wait_for(lambda: cluster.bucket_bytes() > BULK_BYTES * 0.3, "a part of the import", 0.01)
            finally:
                attempt.kill()
        assert_no_broker_starts(cluster)

        resumed = run(command)
        assert resumed.returncode == 0 and "importing: 100%" in resumed.stderr, resumed
        assert "resumed" in resumed.stdout and "201 topics and partitions, with 1400 entries" in resumed.stdout
        assert cluster.bucket_bytes() < BULK_BYTES * 1.2, "the import has started over"

        repaired = cluster.run_tool("repair")
        assert repaired.returncode == 0 and "held" not in repaired.stdout, repaired

        cluster.start(*RETAIN_ALL)
        with cluster.client() as client:
            for stream in (bulk, *small):
                stream.verify(client)
            publish(client, {small[0]: 2}, rounds=1, name="imported")
            consume(client, small[0], "all")


def test_retention_frees_topics_that_no_client_opens(servers: Servers, tmp_path: Path) -> None:
    small = Stream("small")
    source = fill(tmp_path, Stream("bulk", size=10_000), [small])

    new = Cluster(servers, "import-retention", [], ())
    imported = run(import_command(new, source))
    assert imported.returncode == 0 and new.bucket_bytes() > 10_000_000, imported

    # The broker's first sweep comes after a minute. The ledger that was open at the kill expires in a later one.
    retention = ("defaultRetentionTimeInMinutes=1", "defaultRetentionSizeInMB=-1")
    with run_cluster(servers, new.prefix, 1, *SETTINGS, *retention) as cluster:
        wait_until_smaller(cluster, 1_000_000)
        with cluster.client() as client:
            consume(client, small, "all")
