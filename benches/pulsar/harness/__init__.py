"""The options, loads and targets of `benches/pulsar/compare`."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

SERVERS = ["folio", "baseline", "pulsar", "forwarder"]
# The name under which the raw sync loop appears beside the servers.
SYNC_LOOP = "sync loop"
PRODUCERS = 500


class RunError(Exception):
    """A run could not be completed, or failed verification."""


@dataclass(frozen=True)
class Options:
    """The command-line options."""

    rounds: int
    seconds: int
    warm_up: int
    load: Sequence[str] | None
    server: Sequence[str] | None
    producers: int
    rate: int | None
    set: list[str]
    pulsar_perf: bool
    folio: Path
    data: Path | None
    out: Path | None
    baseline: Path | None = None
    floor: Path = ROOT / "target/release/folio-benches-floor"
    pulsar_set: Sequence[str] = ()


@dataclass(frozen=True)
class Tuning:
    """Pulsar's JVM flags, and the settings that it gets in addition to those of `ci/pulsar`."""

    memory: str
    settings: tuple[str, ...]


PULSAR_SETTINGS = (
    "dispatcherMaxReadBatchSize=1000",
    "preciseDispatcherFlowControl=true",
    "dispatcherRetryBackoffInitialTimeInMs=0",
    "dispatcherRetryBackoffMaxTimeInMs=0",
    # The bookie handles a write on its network thread.
    "numAddWorkerThreads=0",
    # Journal files that are no longer needed do not fill the disk.
    "journalMaxBackups=0",
)
# For the loads whose CPU time and memory are compared.
FRUGAL = Tuning("-XX:+UseParallelGC -Xmx1g -XX:MaxDirectMemorySize=512m", PULSAR_SETTINGS)
# For the others. Large messages exhaust 512 MiB of direct memory, and the journal's group wait delays a lone message.
FAST = Tuning(
    "-XX:+UseParallelGC -Xms2g -Xmx2g -XX:MaxDirectMemorySize=4g",
    (*PULSAR_SETTINGS, "journalFlushWhenQueueEmpty=true"),
)


@dataclass(frozen=True)
class Target:
    """The target and the goal for Folio's figure, divided by that of `reference`."""

    figure: str
    reference: str
    target: float
    goal: float | None = None


@dataclass(frozen=True)
class Load:
    """A scenario of `folio perf`, and the consumer settings that give pulsar-perf the same load."""

    scenario: str = "key-shared-500x20"
    subscription_type: str = "Key_Shared"
    consumers: int = 20
    receive_queue: int = 1_000
    producers: int | None = None
    # The messages in flight for each producer.
    outstanding: int = 40
    payload_bytes: int = 128
    rate: int | None = None
    # The size of an unthrottled warm-up round.
    round_messages: int = 50_000
    tuning: Tuning = FRUGAL
    targets: tuple[Target, ...] = ()

    def resolve(self, options: Options) -> "Load":
        """Returns the load with the rate and the number of producers that it has under `options`."""
        return replace(self, producers=self.producers or options.producers, rate=options.rate or self.rate)


SAME_LATENCY = Target("e2e_p99", "baseline", 1)
LARGE_TARGETS = (Target("delivered", "pulsar", 5, 6),)

# Loads with the same tuning share a Pulsar process, which the first of them warms up.
LOADS = {
    "key-shared": Load(
        targets=(
            Target("delivered", "pulsar", 10, 12),
            Target("cpu", "pulsar", 1 / 14, 1 / 20),
            Target("memory", "pulsar", 1 / 10, 1 / 20),
        )
    ),
    "exclusive": Load("read-completion-isolation", "Exclusive", 1, 50_000),
    "rate-30k": Load(rate=30_000, targets=(Target("cpu", "pulsar", 0.45, 0.33), SAME_LATENCY)),
    "rate-1k": Load(
        rate=1_000, targets=(Target("cpu", "pulsar", 0.4, 0.3), Target("switches", "absolute", 6), SAME_LATENCY)
    ),
    "8k": Load(payload_bytes=8 << 10, outstanding=8, round_messages=15_000, tuning=FAST, targets=LARGE_TARGETS),
    "64k": Load(payload_bytes=64 << 10, outstanding=1, round_messages=3_000, tuning=FAST, targets=LARGE_TARGETS),
    "awaiting": Load(
        producers=1, outstanding=1, round_messages=2_000, tuning=FAST, targets=(Target("p50", "floor", 1.25, 1.1),)
    ),
}


def last_lines(log: Path) -> str:
    """Returns the end of a log, for an error message."""
    return "\n".join(line[:300] for line in log.read_text(errors="replace").splitlines()[-10:])
