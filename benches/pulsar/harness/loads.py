"""Applies a load to a running server. Each generator returns its figures and its warnings."""

import json
import re
import statistics
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

from harness import ROOT, Load, Options, RunError, last_lines
from harness.servers import Server, child

Result = tuple[dict[str, float], list[str]]

# The time that a run may take beyond its measurement, for the warm-up and for draining a backlog.
EXTRA_SECONDS = 480


def run_verified(options: Options, server: Server, load: Load, logs: Path) -> Result:
    """Runs `folio perf run --url`, which reads the server's /proc/PID/stat with each of its samples."""
    settings = [
        "messages=0",
        f"seconds={options.seconds}",
        f"timeoutSeconds={options.seconds + EXTRA_SECONDS}",
        f"producers.count={options.producers}",
        f"rate={options.rate or 0}",
        f"warmUp.rounds={min(options.warm_up, 1)}",
        f"warmUp.messages={options.warm_up}",
        *options.set,
    ]
    report, log = logs / "report", logs / "load.log"
    command: list[str | Path] = [options.folio.resolve(), "perf", "run", load.scenario, "--out", report]
    command += ["--url", server.url, "--server-pid", str(server.pid), *(f"--set={setting}" for setting in settings)]
    with child(command, log) as process:
        code = process.wait()
    if not (report / "run-info.json").exists():
        raise RunError(f"`folio perf run` exited with code {code}:\n{last_lines(log)}")
    info = json.loads((report / "run-info.json").read_text())
    if code != 0 or not info["good"] or not info["complete"]:
        raise RunError(info["verdict"])
    metrics = info["metrics"]
    if "published" not in metrics or "server CPU time per message" not in metrics:
        raise RunError("nothing was published, or nothing was delivered, in the steady-state window")
    figures = {
        "delivered": metrics["delivered"],
        "egress": metrics["delivered"] / metrics["published"],
        "p99": metrics["publish p99"] / 1e3,
        "cpu": metrics["server CPU time per message"] / 1e3,
        "load_cpu": metrics["load generator CPU time per message"] / 1e3,
    }
    return figures, info["disturbed"]


@dataclass
class Tool:
    """A running pulsar-perf, which logs a line of statistics every second."""

    process: subprocess.Popen[bytes]
    log: Path
    # The arrival time, total number of messages and text of each line of statistics so far.
    lines: list[tuple[float, int, str]] = field(default_factory=list)

    def read(self) -> str:
        """Collects the new lines of statistics, and returns the whole log."""
        if self.process.poll() is not None:
            raise RunError(f"pulsar-perf exited with code {self.process.returncode}:\n{last_lines(self.log)}")
        text = self.log.read_text(errors="replace")
        found = list(re.finditer(r"Throughput (?:produced|received): +(\d+) msg.*\n", text))
        self.lines += [(time.monotonic(), int(line[1]), line[0]) for line in found[len(self.lines) :]]
        return text

    def rate(self, first: int) -> float:
        """Returns the messages per second since the line with the index `first`."""
        (began, before, _), (ended, after, _) = self.lines[first], self.lines[-1]
        if after == before:
            raise RunError(f"pulsar-perf made no progress:\n{last_lines(self.log)}")
        return (after - before) / (ended - began)


def run_pulsar_perf(options: Options, server: Server, load: Load, logs: Path) -> Result:
    """Runs the stock pulsar-perf as one consuming and one producing process."""
    deadline = time.monotonic() + options.seconds + EXTRA_SECONDS

    def pause() -> None:
        if time.monotonic() > deadline:
            raise RunError(f"pulsar-perf did not finish in {options.seconds + EXTRA_SECONDS} s")
        time.sleep(0.02)

    def command(arguments: str) -> list[str | Path]:
        return [ROOT / "ci/pulsar", "perf", server.url, *arguments.split(), "-i", "1", "cross-check"]

    consume = f"consume -st {load.subscription_type} -n {load.consumers} -c {load.consumers} -q {load.receive_queue}"
    # Without --rate, the limit is far above what one JVM can send.
    produce = f"produce -db -s 128 -o 40 -mk random -n {options.producers} -c {options.producers}"
    produce += f" -r {options.rate or 100_000_000}"
    with child(command(consume), logs / "consume.log") as consuming:
        consumer = Tool(consuming, logs / "consume.log")
        while "Start receiving" not in consumer.read():
            pause()
        with child(command(produce), logs / "produce.log") as producing:
            producer = Tool(producing, logs / "produce.log")

            def next_consumer_line() -> None:
                seen = len(consumer.lines)
                while len(consumer.lines) == seen:
                    pause()
                    producer.read()
                    consumer.read()

            while not (producer.lines and consumer.lines) or producer.lines[-1][1] <= options.warm_up:
                next_consumer_line()
            first_sent, first_received, cpu = len(producer.lines) - 1, len(consumer.lines) - 1, server.cpu_seconds()
            while consumer.lines[-1][0] - consumer.lines[first_received][0] < options.seconds:
                next_consumer_line()
            cpu = server.cpu_seconds() - cpu
    measured = "".join(line for _, _, line in producer.lines[first_sent + 1 :])
    if any(float(rate) > 0 for rate in re.findall(r"failure +([\d.]+)", measured)):
        raise RunError(f"pulsar-perf reported failed publishes:\n{last_lines(producer.log)}")
    delivered, published = consumer.rate(first_received), producer.rate(first_sent)
    figures = {
        "delivered": delivered,
        "egress": delivered / published,
        # pulsar-perf reports one percentile for each second.
        "p99": statistics.median(float(p99) for p99 in re.findall(r" 99pct: +([\d.]+)", measured)),
        "cpu": cpu * 1e6 / (consumer.lines[-1][1] - consumer.lines[first_received][1]),
    }
    return figures, []
