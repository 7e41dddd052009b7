"""Compares a broker's throughput and latency with plain requests, and counts its PUTs.

docs/performance/README.md has the method.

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
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from support.cluster.brokers import run_cluster
from support.cluster.floor import put_and_commit
from support.cluster.proxy import run_proxy
from support.cluster.servers import Servers
from support.cluster.traffic import create_producer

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
# A lone send may take this multiple of one PUT and one etcd commit.
MAX_LATENCY_RATIO = 1.3
# The time before each lone request. Sends are twice that apart, which is more than the default flush interval.
PAUSE_SECONDS = 0.06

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


def run_folio(servers: Servers, s3_url: str, options: argparse.Namespace, seconds: int, *load: str) -> dict[str, float]:
    """Runs `folio perf` against a new cluster of one broker, and returns its metrics. Consumers verify each topic."""
    load = ("messages=0", f"seconds={seconds}", f"payloadBytes={MESSAGE_BYTES}", "patienceSeconds=60", *load)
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
                    metrics = run_folio(servers, url, options, options.seconds, f"topics={topics}", *UNTHROTTLED)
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
    print(f"  {'topics':>6}{'messages/s':>12}{'PUTs/s':>9}{'since start':>13}{'publish p50, ms':>17}{'p99':>8}")
    rates = []
    averages = []
    sustained = True
    for topics in RATE_TOPICS:
        with run_proxy(servers.s3_url, 0) as proxy:
            load = (f"topics={topics}", f"rate={options.rate}", f"producers.count={max(RATE_TOPICS)}")
            metrics = run_folio(servers, proxy.url, options, 2 * options.rounds * options.seconds, *load)

        # The broker saves PUTs while the topics are created, and can take half a minute to spend them. The last third
        # of the run shows the rate that it sustains, and the average since its start includes the saved ones.
        started, _ = proxy.requests[0]
        times = [at - started for at, method in proxy.requests if method == "PUT"]
        per_second = list(Counter(map(int, times)).values())
        rates.append(statistics.median(per_second[2 * len(per_second) // 3 :]))
        averages.append(len(times) / times[-1])

        sustained &= metrics["published"] >= 0.95 * options.rate
        print(f"  {topics:6}{metrics['published']:12,.0f}{rates[-1]:9.1f}{averages[-1]:13.1f}", end="")
        print(f"{metrics['publish p50'] / 1e3:17.0f}{metrics['publish p99'] / 1e3:8.0f}")
    level = sustained and max(rates + averages) <= MAX_PUT_GROWTH * rates[0]
    print(f"  The rate is sustained, and PUTs per second do not grow: target {'met' if level else 'MISSED'}")
    return level


def measure_latency(servers: Servers, options: argparse.Namespace) -> bool:
    """Prints the time of a lone awaited send, and that of its floor. Returns whether the target is met."""
    payload = bytes(MESSAGE_BYTES)
    count = round(options.rounds * options.seconds / (2 * PAUSE_SECONDS))
    milliseconds: dict[str, list[float]] = defaultdict(list)
    with (
        run_cluster(servers, next(prefixes), 1, *options.set) as cluster,
        cluster.client() as client,
        put_and_commit(servers, next(prefixes), payload, count) as floor,
    ):
        producer = create_producer(client, "lone", "lone")
        cases: dict[str, Callable[[], object]] = {"PUT and commit": floor, "Folio": lambda: producer.send(payload)}
        for _ in range(count):
            for name, request in cases.items():
                time.sleep(PAUSE_SECONDS)
                began = time.perf_counter()
                request()
                milliseconds[name].append((time.perf_counter() - began) * 1000)

    print(f"\nMilliseconds for each of {count} lone requests")
    for name, times in milliseconds.items():
        print(f"  {name:<20}{spread(times, 1)}")
    ratio = statistics.median(milliseconds["Folio"]) / statistics.median(milliseconds["PUT and commit"])
    is_met = ratio <= MAX_LATENCY_RATIO
    print(f"  ratio {ratio:.2f}: target {'met' if is_met else 'MISSED'} (target {MAX_LATENCY_RATIO})")
    return is_met


def main() -> int:
    parser = argparse.ArgumentParser(prog="ci/cluster benchmark --", description=__doc__)
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="rounds of each case")
    parser.add_argument("--seconds", type=int, default=SECONDS, help="the duration of each round")
    parser.add_argument("--rate", type=int, default=RATE, help="messages per second while PUTs are counted")
    parser.add_argument("--only", choices=["throughput", "puts", "latency"], help="run one of the measurements")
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
    if options.only in (None, "throughput"):
        met += [measure_throughput(servers, options, delay) for delay in DELAYS]
    if options.only in (None, "puts"):
        met.append(measure_puts(servers, options))
    if options.only in (None, "latency"):
        met.append(measure_latency(servers, options))
    if options.rounds < ROUNDS or options.seconds < SECONDS:
        print("\nThis run is too short to judge the targets.")
        return 0
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
