"""Starts, stops and restarts the server under test."""

import http.client
import signal
import socket
import subprocess
import time
from pathlib import Path

from support.admin import Admin

START_SECONDS = 120
STOP_SECONDS = 60


class Server:
    """A server process. Every start uses the same data directory and loopback ports."""

    def __init__(self, command: list[str], directory: Path) -> None:
        with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
            listen, admin = (f"127.0.0.1:{listener.getsockname()[1]}" for listener in (first, second))
        self.url = f"pulsar://{listen}"
        self.http_url = f"http://{admin}"
        self._command = [*command, "--data", str(directory / "data"), "--listen", listen, "--http", admin]
        self._log = directory / "server.log"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def ensure_running(self) -> None:
        """Starts the server if it is stopped and waits until it is healthy. Fails if it exited on its own."""
        if self._process is not None:
            assert self._process.poll() is None, self._describe(f"exited with status {self._process.returncode}")
            return
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        deadline = time.monotonic() + START_SECONDS
        while not self._is_healthy():
            assert self._process.poll() is None, self._describe(f"exited with status {self._process.returncode}")
            assert time.monotonic() < deadline, self._describe(f"is not healthy after {START_SECONDS} s")
            time.sleep(0.05)

    def stop(self, how: signal.Signals) -> None:
        """Sends a signal to the server and waits for it to exit. Does nothing if it is stopped."""
        process, self._process = self._process, None
        if process is None:
            return
        try:
            process.send_signal(how)
            process.wait(STOP_SECONDS)
        finally:
            process.kill()
            process.wait()

    def _is_healthy(self) -> bool:
        admin = Admin(self.http_url)
        try:
            # Pulsar creates the default namespace after it starts to serve requests.
            paths = ("brokers/health", "namespaces/public/default/deduplication")
            return all(admin.request("GET", path).status == 200 for path in paths)
        except (OSError, http.client.HTTPException):
            return False

    def _describe(self, problem: str) -> str:
        return f"the server {problem}; {self._log} ends with:\n{self._log.read_text(errors='replace')[-3000:]}"
