"""Waits for conditions."""

import time
from collections.abc import Callable

# The deadline only detects hangs. The stock client waits up to 60 s between two attempts to reconnect.
PATIENCE_SECONDS = 180


def wait_for[T](probe: Callable[[], T | None], what: str | Callable[[], str], interval: float = 0.1) -> T:
    """Calls `probe` until it returns a true value, and returns that. `what` describes it in the failure."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not (value := probe()):
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {PATIENCE_SECONDS} s for {what if isinstance(what, str) else what()}")
        time.sleep(interval)
    return value
