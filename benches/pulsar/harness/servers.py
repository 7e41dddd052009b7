"""Starts, observes and stops the servers."""

import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness import FRUGAL, ROOT, Options, RunError, Tuning
from harness.launcher import Process, ServerError, free_ports, is_listening
from harness.usage import cpu_seconds

# A server has settled when it uses less than SETTLED_LOAD of a core, or after SETTLE_LIMIT_SECONDS.
SETTLED_LOAD = 0.1
SETTLE_LIMIT_SECONDS = 5


@dataclass(frozen=True)
class Server:
    """A server that has acknowledged a publish."""

    name: str
    pid: int
    url: str
    http_url: str
    start_seconds: float
    tls_url: str | None = None
    certificate: Path | None = None

    def cpu_seconds(self) -> float:
        """Returns the user and system time of all threads so far."""
        return cpu_seconds(self.pid)

    def peak_memory(self) -> int:
        """Returns the peak resident memory in bytes."""
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith("VmHWM:"):
                return int(line.split()[1]) * 1024
        raise RunError("the server has exited")

    def pause(self) -> None:
        """Lets the server finish its background work, and stops it so that it does not disturb other runs."""
        deadline = time.monotonic() + SETTLE_LIMIT_SECONDS
        while time.monotonic() < deadline:
            before = self.cpu_seconds()
            time.sleep(0.25)
            if self.cpu_seconds() - before < 0.25 * SETTLED_LOAD:
                break
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        """Continues a paused server, and resets its peak memory to its current memory."""
        os.sync()
        os.kill(self.pid, signal.SIGCONT)
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")


@contextmanager
def child(command: Sequence[str | Path], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a load generator with its output in `log`, and kills it at the end: nothing that it holds is needed."""
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def create_certificate(directory: Path) -> tuple[Path, Path]:
    """Returns a new self-signed certificate for the loopback address, and its key."""
    certificate, key = directory / "certificate.pem", directory / "key.pem"
    command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=compare"
    command += " -addext subjectAltName=IP:127.0.0.1,DNS:localhost"
    subprocess.run([*command.split(), "-out", certificate, "-keyout", key], check=True, capture_output=True)
    return certificate, key


@contextmanager
def running(
    options: Options, name: str, logs: Path, tuning: Tuning = FRUGAL, settings: Sequence[str] = ()
) -> Iterator[Server]:
    """Starts the server `name` on a new data directory, and waits for its first acknowledged publish.

    `settings` are for Folio.
    """
    port, http = free_ports()
    url = f"pulsar://127.0.0.1:{port}"
    process = Process(logs / "server.log")
    publish = [str(options.folio.resolve()), "produce", "first-publish", "--url", url, "--message", "first"]

    def accepts_a_publish() -> bool:
        return is_listening(port) and subprocess.run(publish, check=False, capture_output=True).returncode == 0

    with tempfile.TemporaryDirectory(prefix=f"folio-compare-{name}-", dir=options.data) as data:
        flags = ["--data", f"{data}/data", "--listen", f"127.0.0.1:{port}", "--http", f"127.0.0.1:{http}"]
        tls_url, certificate, tls_arguments = None, None, []
        if tuning.has_tls:
            tls_port = next(each for each in iter(lambda: free_ports()[0], None) if each not in (port, http))
            certificate, key = create_certificate(Path(data))
            tls_url = f"pulsar+ssl://127.0.0.1:{tls_port}"
            tls_arguments = [f"127.0.0.1:{tls_port}", str(certificate), str(key)]
            flags += ["--set", f"brokerServicePortTls={tls_port}", "--set", f"tlsCertificateFilePath={certificate}"]
            flags += ["--set", f"tlsKeyFilePath={key}"]

        command: list[str | Path]
        if name == "pulsar":
            command = [
                "env",
                f"PULSAR_MEM={os.environ.get('PULSAR_MEM') or tuning.memory}",
                ROOT / "ci/pulsar",
                "serve",
            ]
            command += flags + [word for each in [*tuning.settings, *options.pulsar_set] for word in ("--set", each)]
        elif name == "forwarder":
            command = [options.floor.resolve(), "forward", f"127.0.0.1:{port}", *tls_arguments]
        else:
            program = options.baseline if name == "baseline" and options.baseline else options.folio
            command = [program.resolve(), "serve", *flags, *(f"--set={each}" for each in settings)]

        # Write back what earlier runs left in the page cache.
        os.sync()
        began = time.monotonic()
        try:
            process.launch(command)
            process.wait_until_ready(accepts_a_publish)
            seconds = time.monotonic() - began
            yield Server(name, process.pid, url, f"http://127.0.0.1:{http}", seconds, tls_url, certificate)
        except ServerError as error:
            raise RunError(str(error)) from error
        finally:
            process.kill()
