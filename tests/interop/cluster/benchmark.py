"""Compares a broker's throughput with a plain PUT loop, and counts its PUTs. docs/performance/README.md has the method.

Exits with code 1 if a run fails its verification, or if a target is missed in a run of at least the default length.
"""

import argparse
import itertools
import json
import os
import resource
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

from support.cluster.brokers import run_cluster
from support.cluster.proxy import run_proxy
from support.cluster.servers import Servers

MESSAGE_BYTES = 1024
ROUNDS, SECONDS = 3, 10
TARGET, GOAL = 0.5, 0.8
DELAYS = (0.0, 0.1)
THROUGHPUT_TOPICS = (1, 64)
# These have about as many bytes in flight as the baseline's 16 uploads of 8 MiB.
UNTHROTTLED = ("producers.count=128", "producers.outstanding=1000")
RATE = 5000
RATE_TOPICS = (1, 10, 100, 1000)
# PUTs per second count as level up to this multiple of the figure for one topic.
MAX_PUT_GROWTH = 1.2

prefixes = (f"benchmark-{number}" for number in itertools.count())


def run_baseline(servers: Servers, s3_url: str, seconds: int) -> float:
    """Returns the bytes per second of the PUT loop."""
    prefix = next(prefixes)
    command = [os.environ["FOLIO_PUT_BIN"], servers.bucket, prefix, f"--seconds={seconds}"]
    try:
        return float(subprocess.check_output(command, env=os.environ | {"AWS_ENDPOINT_URL": s3_url}))
    finally:
        servers.erase_objects(prefix)
        os.sync()


def run_folio(servers: Servers, s3_url: str, options: argparse.Namespace, *load: str) -> dict[str, float]:
    """Runs `folio perf` against a new cluster of one broker, and returns its metrics. Consumers verify each topic."""
    load = ("messages=0", f"seconds={options.seconds}", f"payloadBytes={MESSAGE_BYTES}", "patienceSeconds=60", *load)
    with ExitStack() as stack:
        stack.callback(os.sync)
        report = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        cluster = stack.enter_context(run_cluster(servers, next(prefixes), 1, f"s3Endpoint={s3_url}", *options.set))
        command = [os.environ["FOLIO_BIN"], "perf", "run", "many-topics-1", "--url", cluster.brokers[0].url]
        command += ["--out", str(report), *(f"--set={setting}" for setting in load)]
        result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        assert result.returncode == 0, f"{' '.join(command)} failed:\n{result.stdout}"
        metrics: dict[str, float] = json.loads((report / "run-info.json").read_text())["metrics"]
        assert metrics.get("published"), f"no receipt arrived in the steady state:\n{result.stdout}"
        return metrics


def spread(values: list[float], digits: int) -> str:
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def measure_throughput(servers: Servers, options: argparse.Namespace, delay: float) -> bool:
    """Prints the throughput with `delay` seconds added to each request. Returns whether the target is met."""
    # The baseline is the case with 0 topics.
    cases = [0, *THROUGHPUT_TOPICS]
    megabytes: dict[int, list[float]] = defaultdict(list)
    print(f"\nThroughput in MB/s with {delay * 1000:.0f} ms added to each request")
    began, cpu = time.monotonic(), time.process_time()
    with ExitStack() as stack:
        url = stack.enter_context(run_proxy(servers.s3_url, delay)).url if delay else servers.s3_url
        for number in range(options.rounds):
            shift = number % len(cases)
            for topics in cases[shift:] + cases[:shift]:
                if topics:
                    metrics = run_folio(servers, url, options, f"topics={topics}", *UNTHROTTLED)
                    megabytes[topics].append(metrics["published"] * MESSAGE_BYTES / 1e6)
                else:
                    megabytes[0].append(run_baseline(servers, url, options.seconds) / 1e6)
    print(f"  {'PUT loop':<20}{spread(megabytes[0], 1)}")
    medians = []
    for topics in THROUGHPUT_TOPICS:
        ratios = [folio / baseline for folio, baseline in zip(megabytes[topics], megabytes[0])]
        medians.append(statistics.median(ratios))
        verdict = "goal met" if medians[-1] >= GOAL else "target met" if medians[-1] >= TARGET else "target MISSED"
        print(f"  {f'Folio, topics: {topics}':<20}{spread(megabytes[topics], 1):<28}", end="")
        print(f"ratio {spread(ratios, 2)}: {verdict} (target {TARGET}, goal {GOAL})")
    print(f"  This script and its proxy used {(time.process_time() - cpu) / (time.monotonic() - began):.0%} of a core.")
    return min(medians) >= TARGET


def measure_puts(servers: Servers, options: argparse.Namespace) -> bool:
    """Prints the PUTs per second at a fixed rate. Returns whether they stay level as the topics increase."""
    print(f"\nAt {options.rate:,} messages per second from {max(RATE_TOPICS):,} producers")
    print(f"  {'topics':>6}{'messages/s':>12}{'PUTs/s':>9}{'all PUTs':>10}{'publish p50, ms':>17}{'p99':>8}")
    rates = []
    sustained = True
    for topics in RATE_TOPICS:
        with run_proxy(servers.s3_url, 0) as proxy:
            load = (f"topics={topics}", f"rate={options.rate}", f"producers.count={max(RATE_TOPICS)}")
            metrics = run_folio(servers, proxy.url, options, *load)
        # The run also connects and cleans up, so take the busiest interval that is as long as its steady state.
        window = 0.8 * options.seconds
        rates.append(max(proxy.count("PUT", at, at + window) for at, _ in proxy.requests) / window)
        sustained &= metrics["published"] >= 0.95 * options.rate
        print(f"  {topics:6}{metrics['published']:12,.0f}{rates[-1]:9.1f}{proxy.count('PUT'):10}", end="")
        print(f"{metrics['publish p50'] / 1e3:17.0f}{metrics['publish p99'] / 1e3:8.0f}")
    level = sustained and max(rates) <= MAX_PUT_GROWTH * rates[0]
    print(f"  The rate is sustained, and PUTs per second do not grow: target {'met' if level else 'MISSED'}")
    return level


def main() -> int:
    parser = argparse.ArgumentParser(prog="ci/cluster benchmark --", description=__doc__)
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="runs of each throughput case")
    parser.add_argument("--seconds", type=int, default=SECONDS, help="the duration of each run")
    parser.add_argument("--rate", type=int, default=RATE, help="messages per second while PUTs are counted")
    parser.add_argument("--only", choices=["throughput", "puts"], help="run one of the two measurements")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting of the broker")
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.rate) < 1:
        parser.error("--rounds, --seconds and --rate must be greater than 0")
    # Unwind, so that the broker is killed.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Each producer and consumer has its own connection.
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))

    servers = Servers()
    met = []
    if options.only != "puts":
        met += [measure_throughput(servers, options, delay) for delay in DELAYS]
    if options.only != "throughput":
        met.append(measure_puts(servers, options))
    if options.rounds < ROUNDS or options.seconds < SECONDS:
        print("\nThis run is too short to judge the targets.")
        return 0
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
