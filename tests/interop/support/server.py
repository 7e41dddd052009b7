"""Starts, stops and restarts the servers of the tests and benchmarks.

`benches/pulsar/harness/launcher.py` links to this file, so it must import only the standard library.
"""

import http.client
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path

# The deadline for starting and for stopping. It only detects hangs.
DEADLINE_SECONDS = 180


class ServerError(Exception):
    """A server did not start, or exited unexpectedly. The message includes the end of its log."""


def free_ports() -> tuple[int, int]:
    """Returns two distinct loopback ports that are not in use."""
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        return first.getsockname()[1], second.getsockname()[1]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Process:
    """A server process that can be launched repeatedly. Every launch appends to the same log."""

    def __init__(self, log: Path) -> None:
        self.log = log
        self._child: subprocess.Popen[bytes] | None = None

    @property
    def is_started(self) -> bool:
        """Whether the process has been launched and not yet waited for."""
        return self._child is not None

    @property
    def pid(self) -> int:
        assert self._child is not None
        return self._child.pid

    def launch(self, command: Sequence[str | Path], cwd: Path | None = None) -> None:
        assert self._child is None
        self.log.parent.mkdir(parents=True, exist_ok=True)
        with self.log.open("ab") as log:
            self._child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=cwd)

    def wait_until_ready(self, is_ready: Callable[[], bool]) -> None:
        """Polls `is_ready`. Raises `ServerError` if the process exits or the deadline passes."""
        began = time.monotonic()
        while not is_ready():
            self.assert_running()
            waited = time.monotonic() - began
            if waited > DEADLINE_SECONDS:
                raise self.error(f"is not ready after {DEADLINE_SECONDS} s")

            # The benchmarks measure the time to start, to which this pause adds at most 1% or 0.5 ms.
            time.sleep(max(0.0005, waited / 100))

        # If another process took the port, the answer came from that process.
        self.assert_running()

    def assert_running(self) -> None:
        assert self._child is not None
        code = self._child.poll()
        if code is not None:
            raise self.error(f"exited with code {code}")

    def send(self, how: signal.Signals) -> None:
        self.assert_running()
        os.kill(self.pid, how)

    def wait(self) -> int:
        """Waits for the process to exit, and returns its exit code."""
        assert self._child is not None
        code = self._child.wait(DEADLINE_SECONDS)
        self._child = None
        return code

    def kill(self) -> None:
        """Sends SIGKILL and waits for the process to exit. Does nothing if it is not started."""
        if self._child is not None:
            self._child.kill()
            self.wait()

    def memory(self, field: str) -> int:
        """Returns a field of the process's status in bytes, such as `VmRSS` or the peak `VmHWM`. Needs Linux."""
        self.assert_running()
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(status.partition(f"{field}:")[2].split()[0]) * 1024

    def log_text(self) -> str:
        return self.log.read_text(errors="replace") if self.log.exists() else ""

    def error(self, problem: str) -> ServerError:
        return ServerError(f"the server {problem}; {self.log} ends with:\n{self.log_text()[-3000:]}")


class Server(Process):
    """A single Folio or Pulsar server. Every start uses the same data directory and loopback ports."""

    def __init__(self, command: Sequence[str | Path], directory: Path) -> None:
        super().__init__(directory / "server.log")
        self.port, self.http_port = free_ports()
        address = f"127.0.0.1:{self.port}"
        self.http_address = f"127.0.0.1:{self.http_port}"
        self.url = f"pulsar://{address}"
        self.http_url = f"http://{self.http_address}"
        self.data = directory / "data"
        self._command = [*command, "--data", self.data, "--listen", address, "--http", self.http_address]

    def ensure_running(self) -> None:
        """Starts the server if it is stopped, and waits until it is ready. Fails if it exited on its own."""
        if self.is_started:
            self.assert_running()
        else:
            self.launch(self._command)
            self.wait_until_ready(self.is_ready)

    def stop(self, how: signal.Signals) -> None:
        """Sends a signal to the server and waits for it to exit. Does nothing if it is stopped."""
        if self._child is None:
            return

        try:
            self._child.send_signal(how)
            self.wait()
        finally:
            self.kill()

    def is_ready(self) -> bool:
        # Pulsar creates the default namespace after it starts to serve requests.
        return self._answers("brokers/health") and self._answers("namespaces/public/default/deduplication")

    def _answers(self, path: str) -> bool:
        try:
            with closing(http.client.HTTPConnection(self.http_address, timeout=30)) as connection:
                connection.request("GET", f"/admin/v2/{path}")
                return connection.getresponse().status == 200
        except OSError, http.client.HTTPException:
            return False
