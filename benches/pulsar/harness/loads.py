"""Applies a load to a running server. Each generator returns its figures and its warnings."""

import json
import math
import re
import signal
import statistics
import subprocess
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from harness import FOLIO_WARM_UP_SECONDS, ROOT, Load, Options, RunError, last_lines
from harness.servers import Server, child

Result = tuple[dict[str, float], list[str]]

# The time that a run may take beyond its warm-up and measurement, for connecting and for draining a backlog.
EXTRA_SECONDS = 480
# The interval at which pulsar-perf reports, which no option changes.
REPORT_SECONDS = 10


def folio_perf(
    options: Options, server: Server, load: Load, report: Path, settings: list[str], stop_after: int | None = None
) -> dict[str, Any]:
    """Runs `folio perf run --url`, which is interrupted after `stop_after` seconds. Returns its run-info.json."""
    settings = [
        "messages=0",
        f"seconds={options.seconds}",
        f"timeoutSeconds={options.seconds + EXTRA_SECONDS}",
        f"producers.count={options.producers}",
        f"rate={options.rate or 0}",
        *options.set,
        *settings,
    ]
    command: list[str | Path] = [options.folio.resolve(), "perf", "run", load.scenario, "--out", report]
    command += ["--url", server.url, "--server-pid", str(server.pid), *(f"--set={setting}" for setting in settings)]
    log = report.with_suffix(".log")
    with child(command, log) as process:
        with suppress(subprocess.TimeoutExpired):
            process.wait(stop_after)
        process.send_signal(signal.SIGINT)
        code = process.wait()
    if not (report / "run-info.json").exists():
        raise RunError(f"`folio perf run` exited with code {code}:\n{last_lines(log)}")
    info: dict[str, Any] = json.loads((report / "run-info.json").read_text())
    if not info["good"] or (code != 0 and stop_after is None):
        raise RunError(f"{report.name}: {info['verdict']}")
    return info


def run_verified(options: Options, server: Server, load: Load, logs: Path) -> Result:
    """Warms up and measures with `folio perf run`, which reads the server's /proc/PID/stat with each sample."""
    if warm_up := min(options.warm_up, FOLIO_WARM_UP_SECONDS) if server.name == "folio" else options.warm_up:
        # Each round is drained before the next. That warms up dispatch even if it starves under load, and leaves
        # little to drain when the time is over.
        rounds = ["warmUp.rounds=1000", f"warmUp.messages={options.rate or 50_000}", "timeoutSeconds=1000000"]
        # The command samples the system's noise for one second before it starts.
        folio_perf(options, server, load, logs / "warm-up", rounds, stop_after=warm_up + 1)
    cpu = server.cpu_seconds()
    info = folio_perf(options, server, load, logs / "measurement", [])
    cpu = server.cpu_seconds() - cpu
    metrics = info["metrics"]
    if "published" not in metrics:
        raise RunError("nothing was published in the steady-state window")
    seconds, _, delivered, _ = map(float, (logs / "measurement/samples.csv").read_text().split()[-1].split(","))
    figures = {
        "delivered": metrics["delivered"],
        "egress": metrics["delivered"] / metrics["published"],
        "p99": metrics["publish p99"] / 1e3,
        "drained": delivered / seconds,
        "drained_cpu": cpu * 1e6 / delivered,
        "load_cpu": metrics["load generator CPU time per message"] / 1e3,
    }
    # The metric is absent if nothing was delivered in the window.
    if (nanos := metrics.get("server CPU time per message")) is not None:
        figures["cpu"] = nanos / 1e3
    return figures, info["disturbed"]


@dataclass(frozen=True)
class Interval:
    """One report of pulsar-perf, with the time and the server's total CPU time at which it appeared."""

    at: float
    server_cpu: float
    total: int
    rate: float
    text: str


@dataclass
class Tool:
    """A running pulsar-perf."""

    process: subprocess.Popen[bytes]
    log: Path
    server: Server
    intervals: list[Interval] = field(default_factory=list)

    def read(self) -> str:
        """Collects the new reports, and returns the whole log."""
        if self.process.poll() is not None:
            raise RunError(f"pulsar-perf exited with code {self.process.returncode}:\n{last_lines(self.log)}")
        text = self.log.read_text(errors="replace")
        found = list(re.finditer(r"Throughput (?:produced|received): +(\d+) msg --- +([\d.]+) +msg/s.*\n", text))
        for line in found[len(self.intervals) :]:
            now = time.monotonic()
            self.intervals.append(Interval(now, self.server.cpu_seconds(), int(line[1]), float(line[2]), line[0]))
        return text

    def since(self, start: float) -> list[Interval]:
        """Returns the reports since `start`. The first only marks the beginning of the intervals after it."""
        self.read()
        return [interval for interval in self.intervals if interval.at >= start]


def run_pulsar_perf(options: Options, server: Server, load: Load, logs: Path) -> Result:
    """Runs the stock pulsar-perf as one consuming and one producing process."""
    limit = options.warm_up + options.seconds + EXTRA_SECONDS
    deadline = time.monotonic() + limit

    def pause() -> None:
        if time.monotonic() > deadline:
            raise RunError(f"pulsar-perf did not finish in {limit} s")
        time.sleep(0.05)

    def command(arguments: str) -> list[str | Path]:
        return [ROOT / "ci/pulsar", "perf", server.url, *arguments.split(), "cross-check"]

    consume = f"consume -st {load.subscription_type} -n {load.consumers} -c {load.consumers} -q {load.receive_queue}"
    produce = f"produce -db -s 128 -o 40 -mk random -n {options.producers} -c {options.producers}"
    # Without --rate, the limit is far above what one JVM can send.
    produce += f" -r {options.rate or 100_000_000}"
    reports = 1 + math.ceil(options.seconds / REPORT_SECONDS)
    with child(command(consume), logs / "consume.log") as consuming:
        consumer = Tool(consuming, logs / "consume.log", server)
        while "Start receiving" not in consumer.read():
            pause()
        with child(command(produce), logs / "produce.log") as producing:
            producer = Tool(producing, logs / "produce.log", server)
            while f"Created {options.producers} producers" not in producer.read():
                consumer.read()
                pause()
            start = time.monotonic() + options.warm_up
            while min(len(producer.since(start)), len(consumer.since(start))) < reports:
                pause()
            sent, received = producer.since(start)[1:reports], consumer.since(start)[:reports]
    text = "".join(interval.text for interval in sent)
    if any(float(rate) > 0 for rate in re.findall(r"failure +([\d.]+)", text)):
        raise RunError(f"pulsar-perf reported failed publishes:\n{text}")
    published = statistics.mean(interval.rate for interval in sent)
    if published == 0:
        raise RunError(f"pulsar-perf published nothing:\n{last_lines(producer.log)}")
    delivered = statistics.mean(interval.rate for interval in received[1:])
    figures = {
        "delivered": delivered,
        "egress": delivered / published,
        "p99": statistics.median(float(p99) for p99 in re.findall(r" 99pct: +([\d.]+)", text)),
    }
    if messages := received[-1].total - received[0].total:
        figures["cpu"] = (received[-1].server_cpu - received[0].server_cpu) * 1e6 / messages
    return figures, []
