"""Stops S3 or all of etcd under unthrottled producers. Memory must stay bounded, and service must resume."""

import time
from contextlib import ExitStack

import pytest

from support.cluster.brokers import run_cluster
from support.cluster.proxy import run_proxy
from support.cluster.servers import ETCD_MEMBERS, Servers
from support.cluster.traffic import Stream, create_producer, publish

MIB = 1 << 20
PRODUCERS = 16
MESSAGE_BYTES = 64 * 1024
# The producers queue 1 GiB in total, so a broker that kept reading would exceed the limit.
MAX_PENDING = 1024
# A broker has 64 MiB of publish buffer and 64 MiB of entry cache, and copies the former into objects.
MAX_GROWTH = 512 * MIB
SETTINGS = ("brokerDeduplicationEnabled=true", "defaultRetentionSizeInMB=-1")


@pytest.mark.parametrize("victims", [("s3",), ETCD_MEMBERS], ids=["s3", "etcd"])
def test_memory_is_bounded_and_service_resumes(
    servers: Servers, pytestconfig: pytest.Config, victims: tuple[str, ...]
) -> None:
    seconds = pytestconfig.getoption("outage_seconds")
    # With one topic, one broker gets all of the load.
    stream = Stream("flood", size=MESSAGE_BYTES)
    with run_cluster(servers, f"outage-{victims[0]}", 3, *SETTINGS) as cluster, ExitStack() as stack:
        # Each client has its own connections.
        clients = [stack.enter_context(cluster.client()) for _ in range(PRODUCERS)]
        publish(clients[0], {stream: 1}, rounds=1)
        producers = {
            f"flood-{index}": create_producer(client, stream.name, f"flood-{index}", 2 * MAX_PENDING)
            for index, client in enumerate(clients)
        }
        idle = {broker: broker.memory("VmHWM") for broker in cluster.brokers}

        def fill_queues(limit: int) -> None:
            for name, producer in producers.items():
                for _ in range(limit - stream.in_flight(name)):
                    stream.send(producer, name)

        fill_queues(MAX_PENDING // 16)
        servers.kill(*victims)
        stopped = time.monotonic()
        fill_queues(MAX_PENDING)
        while time.monotonic() < stopped + seconds:
            time.sleep(0.1)
            fill_queues(MAX_PENDING)
        assert stream.next_receipt(stopped) is None, "a message was acknowledged during the outage"
        queued = stream.in_flight() * MESSAGE_BYTES
        assert queued > 1.5 * MAX_GROWTH
        growth = max(broker.memory("VmHWM") - before for broker, before in idle.items())
        print(f"\n{queued // MIB} MiB were queued, and a broker's peak memory grew by up to {growth // MIB} MiB.")
        assert growth < MAX_GROWTH

        restarted = time.monotonic()
        servers.start_stopped()
        stream.drain()
        resumed = stream.next_receipt(stopped)
        assert resumed is not None
        growth = max(broker.memory("VmHWM") - before for broker, before in idle.items())
        print(f"Receipts resumed {resumed - restarted:.1f} s after the restart.", end=" ")
        print(f"Until all had arrived, peak memory grew by up to {growth // MIB} MiB.")
        assert growth < MAX_GROWTH
        stream.verify(clients[0])


def test_a_broker_starts_while_the_bucket_throttles_it(servers: Servers) -> None:
    with run_proxy(servers.s3_url, 0) as proxy:
        proxy.throttled_seconds = 2
        with run_cluster(servers, "throttled", 1, f"s3Endpoint={proxy.url}") as cluster:
            cluster.admin("PUT", "orders")
        first, _ = proxy.requests[0]
        assert proxy.count("GET", first, first + proxy.throttled_seconds) > 3, "too few requests were refused"
