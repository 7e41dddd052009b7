"""Applies a load to a running server. Each generator returns its figures and its warnings."""

import json
import math
import os
import re
import signal
import statistics
import subprocess
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from harness import ROOT, Load, Options, RunError, last_lines
from harness.servers import Server, child
from harness.usage import THREAD, Usage

Result = tuple[dict[str, float], list[str]]

# The time that a run may take beyond its warm-up and measurement, for connecting and for draining a backlog.
EXTRA_SECONDS = 480
# The interval at which pulsar-perf reports, which no option changes.
REPORT_SECONDS = 10
# The rounds that precede each verified measurement. At a fixed rate, a round takes one second.
WARM_UP_ROUNDS = 2
JVM_WARM_UP_ROUNDS = 5
# The number of snapshots of the server's counters during a measurement.
SNAPSHOTS = 16
# The share of a JVM's CPU time above which its compiler is reported.
MAX_COMPILING = 0.05
# The interval at which `folio perf run` sends the messages that are due at a fixed rate.
PACING_SECONDS = 0.001
MAX_SYNC_BYTES = 16 << 20
SYNC_SECONDS = 2
# The messages that the Java load generator may have in flight.
JAVA_IN_FLIGHT = 50_000
LATENCIES = {"p50": "publish p50", "p99": "publish p99", "e2e_p50": "end to end p50", "e2e_p99": "end to end p99"}


def perf_command(options: Options, server: Server, load: Load, report: Path, settings: list[str]) -> list[str | Path]:
    """Returns the command line of `folio perf run --url`."""
    load = load.resolve(options)
    rounds = JVM_WARM_UP_ROUNDS if server.name == "pulsar" else WARM_UP_ROUNDS
    settings = [
        "messages=0",
        f"seconds={options.seconds}",
        f"timeoutSeconds={options.seconds + EXTRA_SECONDS}",
        f"producers.count={load.producers}",
        f"producers.outstanding={load.outstanding}",
        f"payloadBytes={load.payload_bytes}",
        f"rate={load.rate or 0}",
        f"warmUp.rounds={min(options.warm_up, rounds)}",
        f"warmUp.messages={load.rate or load.round_messages}",
        *options.set,
        *settings,
    ]
    command: list[str | Path] = [options.folio.resolve(), "perf", "run", load.scenario, "--out", report]
    return [*command, "--url", server.url, "--server-pid", str(server.pid), *(f"--set={each}" for each in settings)]


def verified_info(report: Path, code: int) -> dict[str, Any]:
    """Returns the run-info.json of a run that passed verification."""
    if not (report / "run-info.json").exists():
        raise RunError(f"`folio perf run` exited with code {code}:\n{last_lines(report.with_suffix('.log'))}")
    info: dict[str, Any] = json.loads((report / "run-info.json").read_text())
    if not info["good"]:
        raise RunError(f"{report.name}: {info['verdict']}")
    return info


def compiler_cpu(figures: dict[str, float]) -> float:
    """Returns the CPU time of a JVM's compiler threads, whose names the kernel truncates."""
    return sum(figures.get(f"{THREAD}{compiler} CompilerThre", 0) for compiler in ("C1", "C2"))


def warm_up_jvm(options: Options, server: Server, load: Load, logs: Path) -> None:
    """Applies the load unthrottled for `--warm-up` seconds, or up to three times as long if the compiler is busy."""
    # Each round is drained before the next. That warms up dispatch even if it starves under load, and leaves little
    # to drain when the time is over.
    rounds = ["rate=0", "warmUp.rounds=1000", f"warmUp.messages={load.round_messages}", "timeoutSeconds=1000000"]
    command = perf_command(options, server, load, logs / "warm-up", rounds)
    with child(command, logs / "warm-up.log") as process:
        # The command samples the system's noise for one second before it starts.
        began, usage = time.monotonic() + 1, Usage(server.pid)
        while process.poll() is None and (elapsed := time.monotonic() - began) < 3 * options.warm_up:
            usage.sample()
            recent = usage.totals(usage.snapshots[-5:])
            if elapsed >= options.warm_up and compiler_cpu(recent) <= MAX_COMPILING * recent["cpu"]:
                break
            time.sleep(1)
        process.send_signal(signal.SIGINT)
        verified_info(logs / "warm-up", process.wait())


def run_verified(options: Options, server: Server, load: Load, logs: Path) -> Result:
    """Measures with `folio perf run`, after a short warm-up on the same connections."""
    report, usage = logs / "measurement", Usage(server.pid)
    with child(perf_command(options, server, load, report, []), logs / "measurement.log") as process:
        usage.watch(process, options.seconds / SNAPSHOTS)
        code = process.wait()
    info = verified_info(report, code)
    if code != 0:
        raise RunError(f"{report.name}: {info['verdict']}")
    metrics = info["metrics"]
    if "published" not in metrics:
        raise RunError("nothing was published in the steady-state window")
    samples = [[float(cell) for cell in row.split(",")] for row in (report / "samples.csv").read_text().split()[1:]]
    delivered = [(at, received) for at, _, received, _ in samples]
    seconds, messages = delivered[-1]
    # The last sample before the final receipt.
    sending = max((at for at, stored, _, _ in samples if stored < samples[-1][1]), default=0)
    figures = {
        "delivered": metrics["delivered"],
        "egress": metrics["delivered"] / metrics["published"],
        "drained": messages / seconds,
        "load_cpu": metrics["load generator CPU time per message"] / 1e3,
    }
    figures |= {key: metrics[name] / 1e3 for key, name in LATENCIES.items() if name in metrics}
    figures |= usage.per_message(delivered, min(sending / 5, 20), sending)
    if (cpu := usage.per_message(delivered, 0, seconds).get("cpu")) is not None:
        figures["drained_cpu"] = cpu
    return without_compiler(figures, info["disturbed"])


def without_compiler(figures: dict[str, float], warnings: list[str]) -> Result:
    """Subtracts the CPU time of a JVM's compiler, and adds a warning if that is large."""
    if compiling := compiler_cpu(figures):
        if compiling > MAX_COMPILING * figures["cpu"]:
            warnings.append(f"the JIT compiler used {compiling / figures['cpu']:.0%} of the server's CPU time")
        # A JVM that has run for long enough no longer compiles.
        figures["cpu"] -= compiling
    return figures, warnings


def run_sync_loop(options: Options, load: Load, logs: Path) -> Result:
    """Returns the better figures of buffered and direct writes."""
    figures = sync_figures(options, load, "buffered", logs)
    try:
        direct = sync_figures(options, load, "direct", logs)
    except RunError as error:
        return figures, [f"only buffered writes were measured: {error}"]
    is_rate = ("delivered", "sync_rate")
    return {key: (max if key in is_rate else min)(value, direct[key]) for key, value in figures.items()}, []


def sync_figures(options: Options, load: Load, mode: str, logs: Path) -> dict[str, float]:
    """Writes and syncs the load's payloads in the largest groups that a server could form without waiting."""
    load = load.resolve(options)
    if load.rate:
        messages = math.ceil(load.rate * PACING_SECONDS)
        interval = messages / load.rate
    else:
        in_flight = JAVA_IN_FLIGHT if load.java else (load.producers or 1) * load.outstanding
        messages, interval = min(in_flight, MAX_SYNC_BYTES // load.payload_bytes), 0
    log = logs / f"{mode}.log"
    with tempfile.TemporaryDirectory(prefix="folio-compare-sync-", dir=options.data) as data:
        arguments = [messages * load.payload_bytes, round(interval * 1e6), min(options.seconds, SYNC_SECONDS) * 1_000]
        os.sync()
        with child([options.floor.resolve(), mode, data, *map(str, arguments)], log) as process:
            if process.wait() != 0:
                raise RunError(f"the sync loop failed:\n{last_lines(log)}")
    result = json.loads(log.read_text())
    rate = result["syncs"] * messages / result["seconds"]
    return {
        "delivered": rate,
        "cpu": result["cpu"] * 1e6 / result["syncs"] / messages / (load.java.subscriptions if load.java else 1),
        "p50": result["p50"] * 1e3,
        "p99": result["p99"] * 1e3,
        "sync_messages": messages,
        "sync_cpu": result["cpu"] * 1e6 / result["syncs"],
        "sync_rate": rate * load.payload_bytes / 1e6,
    }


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
    load = load.resolve(options)
    limit = options.warm_up + options.seconds + EXTRA_SECONDS
    deadline = time.monotonic() + limit

    def pause() -> None:
        if time.monotonic() > deadline:
            raise RunError(f"pulsar-perf did not finish in {limit} s")
        time.sleep(0.05)

    def command(arguments: str) -> list[str | Path]:
        return [ROOT / "ci/pulsar", "perf", server.url, *arguments.split(), "cross-check"]

    consume = f"consume -st {load.subscription_type} -n {load.consumers} -c {load.consumers} -q {load.receive_queue}"
    produce = f"produce -db -s {load.payload_bytes} -o {load.outstanding} -mk random"
    produce += f" -n {load.producers} -c {load.producers}"
    # Without --rate, the limit is far above what one JVM can send.
    produce += f" -r {load.rate or 100_000_000}"
    reports = 1 + math.ceil(options.seconds / REPORT_SECONDS)
    with child(command(consume), logs / "consume.log") as consuming:
        consumer = Tool(consuming, logs / "consume.log", server)
        while "Start receiving" not in consumer.read():
            pause()
        with child(command(produce), logs / "produce.log") as producing:
            producer = Tool(producing, logs / "produce.log", server)
            while "Created producers" not in producer.read():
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
