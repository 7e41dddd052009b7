"""Samples a server's CPU time and context switches, and divides them by the messages of the same period."""

import bisect
import os
import subprocess
import time
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from harness import RunError

# The prefix of the figures that hold the CPU time of the threads with one name.
THREAD = "thread:"
BUSIEST_WORKER = THREAD + "folio, the busiest"
POLL_SECONDS = 0.05


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of all threads of a process so far, with a resolution of nanoseconds."""
    try:
        # The clock that clock_getcpuclockid(3) returns on Linux.
        return time.clock_gettime(~pid << 3 | 2)
    except OSError as error:
        raise RunError("the server has exited") from error


def thread_name(pid: int, thread: str) -> str:
    """Returns the name of a thread without its number."""
    return Path(f"/proc/{pid}/task/{thread}/comm").read_text().rstrip("\n0123456789-# ")


def producer_thread(pid: int) -> Path | None:
    """Returns the directory in /proc of a producer thread of `folio perf run`, if it has one."""
    with suppress(OSError):
        return next(
            (task for task in Path(f"/proc/{pid}/task").iterdir() if thread_name(pid, task.name) == "producer"), None
        )
    return None


@dataclass(frozen=True)
class Snapshot:
    """The counters of a process at the time `at`."""

    at: float
    cpu_seconds: float
    # The CPU time in nanoseconds and the number of context switches, by thread ID.
    threads: dict[str, tuple[int, int]]


class Usage:
    """The snapshots of a server during one run of `folio perf run`."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.names: dict[str, str] = {}
        self.snapshots: list[Snapshot] = []
        self.ended = 0.0

    def sample(self) -> None:
        at, cpu, threads = time.monotonic(), cpu_seconds(self.pid), {}
        for thread in os.listdir(f"/proc/{self.pid}/task"):
            # A thread can exit at any time.
            with suppress(OSError), open(f"/proc/{self.pid}/task/{thread}/schedstat", "rb", buffering=0) as file:
                nanos, _, switches = map(int, file.read(100).split())
                if thread not in self.names:
                    self.names[thread] = thread_name(self.pid, thread)
                threads[thread] = (nanos, switches)
        self.snapshots.append(Snapshot(at, cpu, threads))

    def watch(self, generator: subprocess.Popen[bytes], interval: float) -> None:
        """Takes a snapshot every `interval` seconds, until the generator's measurement ends.

        The generator's producer threads exit right after its last sample, which relates its times to ours.
        """
        producer = None
        while generator.poll() is None and (producer is None or producer.exists()):
            producer = producer or producer_thread(generator.pid)
            if not self.snapshots or time.monotonic() >= self.snapshots[-1].at + interval:
                self.sample()
            time.sleep(POLL_SECONDS)
        self.ended = time.monotonic() - POLL_SECONDS / 2

    def per_message(self, delivered: list[tuple[float, float]], start: float, end: float) -> dict[str, float]:
        """Returns the figures between the first and the last snapshot from `start` to `end`, if there are any.

        `delivered` has the generator's samples: the seconds since it began to measure, and the messages so far.
        """
        began = self.ended - delivered[-1][0]
        inside = [snapshot for snapshot in self.snapshots if start <= snapshot.at - began <= end]
        if len(inside) < 2:
            return {}
        first, last = inside[0], inside[-1]
        messages = interpolate(delivered, last.at - began) - interpolate(delivered, first.at - began)
        if messages <= 0:
            return {}
        return {key: total / messages for key, total in self.totals(inside).items() if total}

    def totals(self, snapshots: list[Snapshot]) -> dict[str, float]:
        """Returns the context switches and the CPU times in microseconds between the first and the last snapshot."""
        first = snapshots[0]
        totals = defaultdict(float, cpu=(snapshots[-1].cpu_seconds - first.cpu_seconds) * 1e6)
        # A thread that has exited counts until its last snapshot.
        for thread, (nanos, switches) in {k: v for snapshot in snapshots for k, v in snapshot.threads.items()}.items():
            nanos_before, switches_before = first.threads.get(thread, (0, 0))
            totals[THREAD + self.names[thread]] += (nanos - nanos_before) / 1e3
            totals["switches"] += switches - switches_before
            if self.names[thread] == "folio":
                # With one topic, this worker runs the dispatcher and the other the ledger writer.
                totals[BUSIEST_WORKER] = max(totals[BUSIEST_WORKER], (nanos - nanos_before) / 1e3)
        return totals


def interpolate(points: list[tuple[float, float]], x: float) -> float:
    """Returns the value at `x` of the line through `points`, which must be sorted."""
    index = min(max(bisect.bisect(points, (x, 0)), 1), len(points) - 1)
    (x0, y0), (x1, y1) = points[index - 1], points[index]
    return y0 + (y1 - y0) * (x - x0) / (x1 - x0) if x1 > x0 else y1
