"""Measures the server's memory with WebSocket clients that do not read. Needs Linux.

usage: python websocket_memory.py FOLIO_BINARY
"""

import contextlib
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import websocket

from support.admin import Admin, topic_path
from support.server import Server
from support.websockets import encode, session

TOPIC = "persistent://public/default/memory"
SESSIONS = 50
SETTLE_SECONDS = 5


@contextlib.contextmanager
def serve(directory: Path) -> Iterator[tuple[Admin, Callable[[], float]]]:
    """Runs a server without a cache. Yields its admin API, and a function that returns its heap in MiB."""
    server = Server([sys.argv[1], "serve", "--set", "managedLedgerCacheSizeMB=0"], directory)
    server.ensure_running()

    def resident() -> float:
        return server.memory("RssAnon") / (1 << 20)

    try:
        yield Admin(server.http_url), resident
    finally:
        server.stop(signal.SIGTERM)


def consumers(directory: Path, message_bytes: int, backlog_bytes: int) -> None:
    with serve(directory) as (admin, _), session(admin, "producer", TOPIC) as producer:
        admin.change("PUT", topic_path(TOPIC, "subscription/retains"))
        batch = [bytes(message_bytes)] * min(500, (4 << 20) // message_bytes)
        for _count in range(backlog_bytes // message_bytes // len(batch)):
            producer.publish(batch)
    with serve(directory) as (admin, resident), contextlib.ExitStack() as stack:
        with session(admin, "reader", TOPIC, messageId="earliest") as first:
            first.take(1)
        time.sleep(SETTLE_SECONDS)
        before = peak = resident()
        for _count in range(SESSIONS):
            stack.enter_context(session(admin, "reader", TOPIC, messageId="earliest"))
        for _count in range(SETTLE_SECONDS * 20):
            time.sleep(0.1)
            peak = max(peak, resident())
        stats: Any = admin.get(topic_path(TOPIC, "stats"))
        print(
            f"{message_bytes >> 10} KiB messages, {backlog_bytes >> 20} MiB backlog: {before:.0f} MiB before, "
            f"{peak:.0f} at the peak; {len(stats['subscriptions']) - 1} readers remain"
        )
        stack.pop_all()


def flood(directory: Path) -> None:
    with serve(directory) as (admin, resident), session(admin, "producer", TOPIC) as producer:
        before, peak, sent = resident(), 0.0, 0
        producer.socket.settimeout(SETTLE_SECONDS)
        with contextlib.suppress(websocket.WebSocketTimeoutException):
            while sent < 1 << 30:
                producer.send(payload=encode(bytes(10_000)))
                sent += 10_000
                peak = max(peak, resident())
        print(f"a producer, paused after {sent >> 20} MiB: {before:.0f} MiB before, {peak:.0f} at the peak")
        producer.socket.connected = False  # Skips the close frame, which the server would not read.


for size, backlog in ((1 << 10, 32 << 20), (100 << 10, 32 << 20), (100 << 10, 256 << 20), (4 << 20, 256 << 20)):
    with tempfile.TemporaryDirectory() as folder:
        consumers(Path(folder), size, backlog)
with tempfile.TemporaryDirectory() as folder:
    flood(Path(folder))
