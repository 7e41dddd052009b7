"""Drives Shop.java, and checks what its subscriptions receive against what it has published and acknowledged."""

import subprocess
from collections import defaultdict
from collections.abc import Container, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.cluster.java import start_java
from support.cluster.waiting import wait_for

KEYS = 16
BATCH_MESSAGES = 5


@dataclass(frozen=True)
class Received:
    """What a consumer has received."""

    # The message ID of each order's first delivery.
    ids: dict[int, str]
    # The number of further deliveries.
    duplicates: int
    # The orders that an earlier consumer of the subscription had acknowledged.
    repeated: set[int]


class Shop:
    """The running program. Its orders are numbered from 0."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self._acknowledged: defaultdict[str, set[int]] = defaultdict(set)

    def connect(self, url: str) -> None:
        self._ask(f"connect {url}")

    def published(self) -> int:
        """Returns the number of orders that have a receipt."""
        return int(self._ask("published"))

    def wait_for_orders(self, count: int) -> int:
        """Waits for `count` more receipts, and returns the total."""
        target = self.published() + count
        wait_for(lambda: self.published() >= target, f"the receipt of order {target}")
        return target

    @contextmanager
    def publishing(self) -> Iterator[None]:
        """Publishes during a `with` block, and a little longer, so that the last orders are not yet consumed."""
        self._ask("start")
        yield
        self.wait_for_orders(2 * KEYS)
        self._ask("stop")

    def consume(self, subscription: str, end: int, keep: int = 0, may_lack: Container[int] = ()) -> Received:
        """Consumes the orders below `end`, and acknowledges those that are not multiples of `keep`.

        Every unacknowledged order must arrive, and after the earlier ones of its key.
        """
        deliveries = self._ask(f"consume {subscription} {end} {keep}").split()
        ids: dict[int, str] = {}
        for delivery in deliveries:
            number, _, message_id = delivery.partition("=")
            ids.setdefault(int(number), message_id)

        acknowledged = self._acknowledged[subscription]
        missing = [order for order in sorted(set(range(end)) - acknowledged - ids.keys()) if order not in may_lack]
        assert not missing, f"{subscription} lacks {len(missing)} orders: {missing[:20]}"

        for key in range(KEYS):
            orders = [order for order in ids if order % KEYS == key and order not in acknowledged]
            assert orders == sorted(orders), f"{subscription} received key {key} out of order"

        received = Received(ids, len(deliveries) - len(ids), acknowledged & ids.keys())
        acknowledged.update(order for order in ids if keep == 0 or order % keep != 0)
        return received

    def read(self, subscription: str, may_lack: Container[int] = ()) -> Received:
        """Receives and checks the whole backlog, and acknowledges nothing."""
        return self.consume(subscription, self.published(), keep=1, may_lack=may_lack)

    def _ask(self, command: str) -> str:
        assert self._process.stdin and self._process.stdout
        print(command, file=self._process.stdin, flush=True)
        line: str = self._process.stdout.readline()
        assert line, f"the program exited with code {self._process.wait()}"
        return line


@contextmanager
def run_shop(topic: str, log: Path) -> Iterator[Shop]:
    with start_java("Shop", log, topic, str(KEYS), str(BATCH_MESSAGES)) as process:
        try:
            yield Shop(process)
        finally:
            process.kill()
