"""Runs an unpacked image as an engine would, in namespaces that need root.

Each container has its own files, processes, host name and network. ci/install gives the tests a network and mounts
of their own too, with a bridge that the containers are attached to.
"""

import contextlib
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

BRIDGE = "folio0"
SUBNET = "10.44.0"
HANG_SECONDS = 60

_numbers = itertools.count(2)


def run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True)


def wait_until(what: str, condition: Callable[[], object], interval: float = 0.01) -> None:
    deadline = time.monotonic() + HANG_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(interval)


def _copy(source: socket.socket, destination: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            destination.sendall(data)
    with contextlib.suppress(OSError):
        destination.shutdown(socket.SHUT_WR)


@contextlib.contextmanager
def forward(target: Callable[[], tuple[str, int]], port: int = 0) -> Iterator[int]:
    """Forwards each connection to a loopback port of the tests to `target()`. Yields the port."""
    with socket.create_server(("127.0.0.1", port)) as listener:
        threading.Thread(target=_accept, args=(listener, target), daemon=True).start()
        try:
            yield listener.getsockname()[1]
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def _accept(listener: socket.socket, target: Callable[[], tuple[str, int]]) -> None:
    def relay(client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), socket.create_connection(target()) as server:
            threading.Thread(target=_copy, args=(client, server), daemon=True).start()
            _copy(server, client)

    with contextlib.suppress(OSError):
        while True:
            threading.Thread(target=relay, args=(listener.accept()[0],), daemon=True).start()


class Container:
    """A copy of the bundle that `umoci unpack` wrote. It can be started again after it has stopped."""

    def __init__(self, bundle: Path, folder: Path, name: str) -> None:
        number = next(_numbers)
        self.name, self.address, self.root = name, f"{SUBNET}.{number}", folder / name
        self._config = json.loads((bundle / "config.json").read_text())["process"]
        self._logs = folder / f"{name}.out", folder / f"{name}.err"
        self._environment: list[str] = []
        self._process: subprocess.Popen[bytes] | None = None
        self._cleanup = contextlib.ExitStack()
        self._link = f"folio{number}"

        run("cp", "--archive", bundle / "rootfs", self.root)
        self._cleanup.callback(shutil.rmtree, self.root)
        self.mount("/", "--bind", self.root)
        self.mount("/dev", "--types=tmpfs", "tmpfs")
        for device in ("null", "urandom"):
            (self.root / "dev" / device).touch()
            self.mount(f"/dev/{device}", "--bind", f"/dev/{device}")
        (self.root / "dev/fd").symlink_to("/proc/self/fd")
        self.write("/etc/hosts", f"127.0.0.1 localhost\n{self.address} {name}\n")

        run("ip", "netns", "add", self._link)
        self._cleanup.callback(run, "ip", "netns", "delete", self._link)
        run(
            "ip", "link", "add", self._link, "up", "master", BRIDGE, "type", "veth", "peer", "eth0", "netns", self._link
        )
        for command in ("link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0"):
            run("ip", "-netns", self._link, *command.split())

    def write(self, path: str, text: str, mode: int = 0o644) -> None:
        """Writes a file that root owns, as `docker cp` does. It appears atomically."""
        staged = self.root / "staged"
        staged.write_text(text)
        staged.chmod(mode)
        staged.rename(self.root / path.lstrip("/"))

    def mount(self, path: str, *arguments: str | Path) -> None:
        target = self.root / path.lstrip("/")
        run("mount", *arguments, target)
        self._cleanup.callback(run, "umount", target)

    def mount_tmpfs(self, path: str) -> None:
        """Mounts a tmpfs that root owns, with the mode of the folder that it hides."""
        mode = (self.root / path.lstrip("/")).stat().st_mode & 0o7777
        self.mount(path, "--types=tmpfs", f"--options=mode={mode:o}", "tmpfs")

    def publish(self, port: int, host_port: int = 0) -> int:
        """Forwards a loopback port of the tests to `port`, and returns it."""
        return self._cleanup.enter_context(forward(lambda: (self.address, port), host_port))

    def set_user(self, uid: int, gid: int) -> None:
        self._config["user"] = {"uid": uid, "gid": gid}

    def make_root_read_only(self) -> None:
        run("mount", "--options=remount,bind,ro", self.root)

    def start(self, command: Sequence[str] = (), environment: Mapping[str, str] | None = None) -> None:
        """Runs `command`, or else the image's own, as process 1."""
        self._environment = self._config["env"] + [f"{name}={value}" for name, value in (environment or {}).items()]
        user = self._config["user"]
        enter = ["nsenter", f"--net=/run/netns/{self._link}", "unshare", "--uts"]
        enter += ["sh", "-c", 'hostname "$0" && exec "$@"', self.name]
        enter += ["unshare", "--pid", "--kill-child", "--mount-proc", f"--root={self.root}"]
        enter += [f"--wd={self._config['cwd']}", f"--setuid={user['uid']}", f"--setgid={user['gid']}"]
        self._spawn([*enter, "/bin/env", "-i", *self._environment, *(command or self._config["args"])])

    def start_from_host(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        """Runs a program of the host in place of another image, with only the network of this container."""
        self._spawn(self.on_host(command, environment))

    def on_host(self, command: Sequence[str], environment: Mapping[str, str]) -> list[str]:
        variables = [f"{name}={value}" for name, value in environment.items()]
        enter = ["nsenter", f"--net=/run/netns/{self._link}", "unshare", "--pid", "--kill-child"]
        return [*enter, "env", "-i", *variables, *command]

    def _spawn(self, command: Sequence[str]) -> None:
        with open(self._logs[0], "w") as stdout, open(self._logs[1], "w") as stderr:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr)

    def _first_process(self) -> int:
        assert self._process
        return int(run("pgrep", "--parent", str(self._process.pid)))

    def exec(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Runs a command in the running container, as `docker exec` does."""
        user = self._config["user"]
        enter = ["nsenter", f"--target={self._first_process()}", "--net", "--uts", "--pid", "--mount", "--root", "--wd"]
        enter += [f"--setuid={user['uid']}", f"--setgid={user['gid']}", "/bin/env", "-i", *self._environment]
        return subprocess.run([*enter, *command], stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def check(self, *command: str) -> str:
        """Like `exec`, for a command that must succeed. Returns its output."""
        result = self.exec(*command)
        assert result.returncode == 0, result.stderr
        return result.stdout

    @property
    def stdout(self) -> str:
        return self._logs[0].read_text()

    @property
    def stderr(self) -> str:
        return self._logs[1].read_text()

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        """Waits for `condition`, and fails if the container exits first."""

        def is_met() -> object:
            assert self._process
            assert self._process.poll() is None, f"{self.name} exited: {self.stderr}"
            return condition()

        wait_until(what, is_met)

    def wait_for_output(self, text: str) -> None:
        self.wait_until(f"it prints {text}", lambda: text in self.stdout)

    def wait(self) -> int:
        assert self._process
        return self._process.wait(HANG_SECONDS)

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Signals only process 1, as `docker stop` does, and returns the exit code."""
        os.kill(self._first_process(), number)
        return self.wait()

    def remove(self) -> None:
        if self._process:
            if self._process.poll() is None:
                self.stop(signal.SIGKILL)
            print(f"--- {self.name}\n{self.stdout}{self.stderr}")
        self._cleanup.close()
