"""Brokers whose packets are silently dropped, or whose link to the bucket is slow."""

import os
import time
from collections.abc import Iterator

import pulsar
import pytest

from support.cluster.brokers import Broker, Cluster, run_cluster
from support.cluster.load import Load, Topic
from support.cluster.network import dropping, separate_hosts, throttle
from support.cluster.servers import Servers
from support.cluster.traffic import Stream, create_producer, publish
from support.cluster.waiting import PATIENCE_SECONDS, wait_for

FIRST_PORT = int(os.environ.get("FOLIO_SERVERS_PORT", "0"))
PORTS = {"the bucket": str(FIRST_PORT + 6), "etcd": f"{FIRST_PORT}-{FIRST_PORT + 2}", "anything": "1-65535"}
TOPICS = [Topic("plain"), Topic("partitioned", partitions=4)]


@pytest.fixture
def cluster(servers: Servers, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    prefix = "".join(filter(str.isalpha, request.node.name))[-24:]
    with separate_hosts(3) as hosts, run_cluster(servers, prefix, hosts, "brokerDeduplicationEnabled=true") as cluster:
        yield cluster


def owners(cluster: Cluster, load: Load) -> list[Broker]:
    return [cluster.owner(stream.name) for stream in load.streams]


@pytest.mark.parametrize("target", PORTS)
def test_topics_leave_a_broker_that_cannot_reach(cluster: Cluster, target: str) -> None:
    with cluster.client() as client:
        load = Load(cluster, client, TOPICS)
        with load.running():
            time.sleep(2)
            victim = cluster.owner("plain")
            others = [broker for broker in cluster.brokers if broker is not victim]
            with dropping([victim.host], PORTS[target]):
                began = time.monotonic()
                wait_for(lambda: cluster.lookup("plain", others[0]) in others, "the topic to move")
                with cluster.client(*others) as newcomer:
                    producer = create_producer(newcomer, "plain", "newcomer")
                    load.streams[0].send(producer, "newcomer")
                    wait_for(lambda: not load.streams[0].in_flight("newcomer"), "a receipt from the new owner")
                print(f"\nCut off from {target}: a new owner sent a receipt after {time.monotonic() - began:.1f} s.")
            wait_for(lambda: cluster.lookup("plain", others[0]) is victim, "the topic to return")
            healed = time.monotonic()
            wait_for(lambda: all(stream.next_receipt(healed) for stream in load.streams), "receipts")
        print(load.verify(client))


def test_topics_stay_if_no_broker_reaches_the_bucket(cluster: Cluster) -> None:
    with cluster.client() as client:
        load = Load(cluster, client, TOPICS)
        with load.running():
            time.sleep(2)
            before = owners(cluster, load)
            with dropping([broker.host for broker in cluster.brokers], PORTS["the bucket"]):
                for _ in range(30):
                    time.sleep(1)
                    assert owners(cluster, load) == before
            healed = time.monotonic()
            wait_for(lambda: all(stream.next_receipt(healed) for stream in load.streams), "receipts")
            print(f"\nAll producers had receipts {time.monotonic() - healed:.1f} s after the outage.")
            assert owners(cluster, load) == before
        print(load.verify(client))


def test_a_burst_crosses_a_slow_link(servers: Servers) -> None:
    stream, megabits, count = Stream("burst", size=1 << 20), 10, 100
    seconds_each = (8 << 20) / (megabits * 1e6)
    with separate_hosts(1) as [host], run_cluster(servers, "slow-link", [host]) as cluster:
        [broker] = cluster.brokers
        cluster.admin("PUT", f"{stream.name}/subscription/all")
        throttle(host, megabits, upload=True)
        began = time.monotonic()
        with cluster.client() as client:
            publish(client, {stream: count}, rounds=1)
        print(f"\nUploading took {time.monotonic() - began:.0f} s. The link needs {count * seconds_each:.0f} s.")

        broker.stop()
        throttle(host, 1_000, upload=True)
        throttle(host, megabits, upload=False)
        broker.start()
        began = time.monotonic()
        with cluster.client() as client:
            reader = client.create_reader(stream.name, pulsar.MessageId.earliest)
            assert all(len(reader.read_next(PATIENCE_SECONDS * 1000).data()) == 1 << 20 for _ in range(count // 2))
        print(f"Downloading took {time.monotonic() - began:.0f} s. The link needs {count // 2 * seconds_each:.0f} s.")
