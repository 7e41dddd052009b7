"""Injects faults into three brokers under load. Nothing acknowledged may be lost, stored twice or reordered."""

import itertools
import random
import signal
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial

import pytest

from support.cluster.brokers import Broker, Cluster, run_cluster
from support.cluster.load import PRODUCER, Load, Topic
from support.cluster.servers import ETCD_MEMBERS, Servers
from support.cluster.traffic import Stream, create_producer
from support.cluster.waiting import wait_for

TOPICS = [
    Topic("plain-a"),
    Topic("plain-b"),
    Topic("batched", batching=True),
    Topic("shared", shared=True),
    Topic("partitioned", partitions=4),
]
MOVE_TARGET_SECONDS = 10
# Longer than a flush, and shorter than etcd's election timeout.
AIM_SECONDS = 0.3


@dataclass
class Times:
    """For each affected topic, the seconds from a fault until it had a new owner, and until its next receipt."""

    rounds: int = 0
    moved: list[float] = field(default_factory=list)
    resumed: list[float] = field(default_factory=list)


class Round:
    """One fault. Each public method injects its kind, and returns once all producers get receipts again."""

    def __init__(self, cluster: Cluster, streams: list[Stream], rng: random.Random, times: Times) -> None:
        self._cluster, self._streams, self._rng, self._times = cluster, streams, rng, times
        owners = self._settled_owners()
        self._victim = owners[rng.choice(streams)]
        self._others = [broker for broker in cluster.brokers if broker is not self._victim]
        self._owned = [stream for stream in streams if owners[stream] is self._victim]
        self._began = 0.0
        times.rounds += 1

    def kill_owner(self) -> None:
        self._pause_victim()
        self._victim.kill()
        killed = time.monotonic()
        self._wait_for_new_owners()
        self._wait_for_receipts(self._owned, killed)
        self._victim.start()

    def pause_owner(self) -> None:
        """Pauses an owner until another broker has written to its topics, so that it resumes as a stale owner."""
        self._pause_victim()
        self._wait_for_new_owners()
        # The load's client still waits for the paused broker, so only a new client reaches the new owners.
        name = f"during-pause-{self._times.rounds}"
        with self._cluster.client(*self._others) as client:
            producers = {stream: create_producer(client, stream.name, name) for stream in self._owned}
            for stream, producer in producers.items():
                stream.send(producer, name)
            wait_for(lambda: not any(stream.in_flight(name) for stream in self._owned), "receipts from the new owners")
        self._victim.send(signal.SIGCONT)
        # The signal takes a moment to stop every thread, but the lease is far longer than a second.
        self._wait_for_receipts(self._owned, self._began + 1)

    def kill_etcd_leader(self) -> None:
        leader = self._cluster.servers.etcd_leader()
        self._began = time.monotonic()
        self._cluster.servers.kill(leader)
        self._wait_for_receipts(self._streams, time.monotonic())
        self._cluster.servers.start_stopped()

    def restart_s3(self) -> None:
        self._began = time.monotonic()
        self._cluster.servers.kill("s3")
        killed = time.monotonic()
        time.sleep(self._rng.uniform(1, 3))
        self._cluster.servers.start_stopped()
        self._wait_for_receipts(self._streams, killed)

    def stop_owner(self) -> None:
        self._began = time.monotonic()
        with ThreadPoolExecutor(1) as pool:
            stopping = pool.submit(self._victim.stop)
            self._wait_for_new_owners()
            moved = time.monotonic()
            stopping.result()
        # Until its topics have moved, the old owner may still send receipts.
        self._wait_for_receipts(self._owned, moved)
        self._victim.start()

    def restart_owner_at_once(self) -> None:
        """Restarts a killed owner on its old address, while the lease of its previous process still holds."""
        self._began = time.monotonic()
        self._victim.kill()
        killed = time.monotonic()
        self._victim.start()
        self._wait_for_receipts(self._owned, killed)

    def _pause_victim(self) -> None:
        """Sends SIGSTOP. In every other round, it does so between a commit and the receipts of that commit.

        A random fault rarely hits that moment, and only there do producers resend messages that are stored.
        """
        is_aimed = self._times.rounds % 2 == 1
        with self._cluster.servers.paused(*ETCD_MEMBERS if is_aimed else ()):
            # The next commit waits in etcd's socket.
            time.sleep(AIM_SECONDS)
            self._began = time.monotonic()
            self._victim.send(signal.SIGSTOP)
        if is_aimed:
            time.sleep(AIM_SECONDS)

    def _settled_owners(self) -> dict[Stream, Broker]:
        """Waits until all producers get receipts and no topic has moved for a second. Returns the owners."""

        def probe() -> dict[Stream, Broker] | None:
            before = {stream: self._cluster.owner(stream.name) for stream in self._streams}
            since = time.monotonic()
            time.sleep(1)
            for stream in self._streams:
                wait_for(partial(stream.next_receipt, since), f"a receipt from {stream.name}")
            return before if all(self._cluster.owner(stream.name) is before[stream] for stream in before) else None

        owners = wait_for(probe, "the owners to settle")
        # Vary the fault's phase relative to flushes and lease renewals.
        time.sleep(self._rng.uniform(0, 1))
        return owners

    def _wait_for_new_owners(self) -> None:
        def wait(stream: Stream) -> float:
            through = itertools.cycle(self._others)
            wait_for(
                lambda: self._cluster.lookup(stream.name, next(through)) in self._others,
                f"{stream.name} to leave {self._victim.name}",
            )
            return time.monotonic() - self._began

        with ThreadPoolExecutor(len(self._owned)) as pool:
            self._times.moved += pool.map(wait, self._owned)

    def _wait_for_receipts(self, streams: list[Stream], sent_after: float) -> None:
        for stream in streams:
            at = wait_for(partial(stream.next_receipt, sent_after, PRODUCER), f"a receipt from {stream.name}")
            self._times.resumed.append(at - self._began)


FAULTS = {
    "kill -9 an owner": Round.kill_owner,
    "pause an owner past its lease": Round.pause_owner,
    "kill -9 the etcd leader": Round.kill_etcd_leader,
    "kill -9 S3 for 1 to 3 s": Round.restart_s3,
    "stop an owner gracefully": Round.stop_owner,
    "kill -9 and restart an owner": Round.restart_owner_at_once,
}


def report(times: dict[str, Times]) -> str:
    def columns(seconds: list[float]) -> str:
        return f"{statistics.median(seconds):8.1f}{max(seconds):8.1f}" if seconds else f"{'-':>8}{'-':>8}"

    lines = [
        f"{'seconds from the fault until':<38}{'a new owner':>16}{'next receipt':>16}",
        f"{'':<32}rounds{'  median     max' * 2}",
    ]
    lines += [f"{name:<32}{of.rounds:6}{columns(of.moved)}{columns(of.resumed)}" for name, of in times.items()]
    if moves := [seconds for of in times.values() for seconds in of.moved]:
        verdict = "met" if max(moves) <= MOVE_TARGET_SECONDS else "MISSED"
        lines.append(f"Target: topics move within {MOVE_TARGET_SECONDS} s: {verdict}")
    return "\n".join(lines)


@pytest.mark.timeout(0)
def test_acknowledged_messages_survive_faults(servers: Servers, pytestconfig: pytest.Config) -> None:
    rounds, seed = pytestconfig.getoption("rounds"), pytestconfig.getoption("seed")
    rng = random.Random(seed)
    times = {name: Times() for name in FAULTS}
    print(f"\n{rounds} rounds with seed {seed}")
    with run_cluster(servers, "chaos", 3, "brokerDeduplicationEnabled=true") as cluster, cluster.client() as client:
        load = Load(cluster, client, TOPICS)
        with load.running():
            for number, name in zip(range(1, rounds + 1), itertools.cycle(FAULTS)):
                fault = Round(cluster, load.streams, rng, times[name])
                print(f"{time.strftime('%H:%M:%S', time.gmtime())} round {number}: {name}")
                FAULTS[name](fault)
                for broker in cluster.brokers:
                    wait_for(broker.is_healthy, f"{broker.name} to become healthy")
        with cluster.client() as reader:
            print(load.verify(reader))
    print(report(times))
    assert rounds < 50 or load.deduplicated() > 0, "no fault made a producer resend a stored message"
