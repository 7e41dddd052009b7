"""The options and loads of `benches/pulsar/compare`."""

from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

# Without a JVM there is no compiler to wait for, so a verified run on Folio warms up for at most this long.
FOLIO_WARM_UP_SECONDS = 5


class RunError(Exception):
    """A run could not be completed, or failed verification."""


@dataclass(frozen=True)
class Options:
    """The command-line options."""

    rounds: int
    seconds: int
    warm_up: int
    load: str | None
    server: str | None
    producers: int
    rate: int | None
    set: list[str]
    pulsar_perf: bool
    folio: Path
    data: Path | None
    out: Path | None


@dataclass(frozen=True)
class Load:
    """A scenario of `folio perf`, and the consumer settings that give pulsar-perf the same load."""

    scenario: str
    subscription_type: str
    consumers: int
    receive_queue: int


LOADS = {
    "key-shared": Load("key-shared-500x20", "Key_Shared", 20, 1_000),
    "exclusive": Load("read-completion-isolation", "Exclusive", 1, 50_000),
}


def last_lines(log: Path) -> str:
    """Returns the end of a log, for an error message."""
    return "\n".join(line[:300] for line in log.read_text(errors="replace").splitlines()[-10:])
