"""The tutorial's commands print what its page shows, and the chart shows the figures of the performance page."""

import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

DOCS = Path(__file__).parents[3] / "docs"

# The addresses on the page, by their label in the server's banner.
SHOWN_URLS = {"clients": "pulsar://127.0.0.1:6650", "admin": "http://127.0.0.1:8080"}
END_OF_STEP = "end of step\n"

# Stands in for `folio`, so that the page's commands use free ports and never reach a server on the default ones.
WRAPPER = """#!/usr/bin/env bash
case $1 in
    serve) exec "$binary" "$@" --listen 0 --http 0 ;;
    produce | consume) exec "$binary" "$@" --url "${clients:?}" 2>&1 ;;
    admin) exec "$binary" admin --admin-url "${admin:?}" "${@:2}" 2>&1 ;;
    *) echo "add the command $1 to the test's wrapper" >&2; exit 1 ;;
esac
"""


@dataclass
class Step:
    """An `sh` block of the page, and the `text` block after it."""

    commands: str
    output: str = ""


def read_steps(page: Path) -> list[Step]:
    steps = []
    for language, block in re.findall(r"(?ms)^```(\w*)\n(.*?)^```$", page.read_text(encoding="utf-8")):
        if language == "sh":
            steps.append(Step(block))
        else:
            assert language == "text", f"a block of {language!r} would not be tested"
            steps[-1].output += block
    return steps


class Shell:
    """One bash process for all steps, because later steps refer to the server as `$!`."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        assert process.stdin
        assert process.stdout
        self._input = process.stdin
        self._output = process.stdout
        self._urls: dict[str, str] = {}

    def run(self, commands: str) -> str:
        """Runs `commands` and returns their output. Both have the addresses that the page shows."""
        for label, url in SHOWN_URLS.items():
            if url in commands:
                commands = commands.replace(url, self._urls[label])

        if commands.endswith("&\n"):
            self._send(commands)
            return self._read_banner()

        self._send(f"{commands}echo {END_OF_STEP}")
        return "".join(iter(self._read_line, END_OF_STEP))

    def _send(self, commands: str) -> None:
        self._input.write(commands)
        self._input.flush()

    def _read_line(self) -> str:
        line = self._output.readline()
        assert line, "the shell has exited"
        return line

    def _read_banner(self) -> str:
        """Waits until a server is ready, and directs later commands to its ports."""
        banner = ""
        while "\n  data " not in banner:
            banner += self._read_line()

        for label, url in re.findall(r"(clients|admin) +(\S+)", banner):
            self._urls[label] = url
            self._send(f"export {label}={url}\n")
            banner = banner.replace(url, SHOWN_URLS[label])
        return banner


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    command = shlex.split(os.environ.get("SERVER_COMMAND", ""))
    if not command or Path(command[0]).name == "pulsar":
        pytest.skip("the tutorial needs the folio command")

    wrapper = tmp_path / "folio"
    wrapper.write_text(WRAPPER)
    wrapper.chmod(0o755)

    # This interpreter's folder has the `python3` with Pulsar's client.
    path = os.pathsep.join([str(tmp_path), str(Path(sys.executable).parent), os.environ["PATH"]])
    with subprocess.Popen(
        ["bash", "-o", "pipefail"],
        cwd=tmp_path,
        env={"PATH": path, "binary": shutil.which(command[0]) or command[0]},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            shell = Shell(process)
            # A failed command then shows up as unexpected output.
            shell.run("trap 'echo \"exit code $?\"' ERR\n")
            yield shell
        finally:
            # The group includes the server, which still runs if a step has failed.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def test_tutorial_prints_what_it_shows(shell: Shell, tmp_path: Path) -> None:
    steps = read_steps(DOCS / "tutorial.md")
    assert steps

    for step in steps:
        output = shell.run(step.commands).replace(str(tmp_path), "…")
        assert output == step.output, step.commands


def check_chart(folder: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, folder / "chart.py", "--check"], capture_output=True, text=True, check=False)


def test_chart_is_current() -> None:
    result = check_chart(DOCS / "performance")
    assert result.returncode == 0, result.stderr


def test_changed_figure_outdates_the_chart(tmp_path: Path) -> None:
    shutil.copytree(DOCS / "performance", tmp_path, dirs_exist_ok=True)
    page = tmp_path / "libraries.md"
    row = b"| Read 64 entries with `contiguous` | "
    page.write_bytes(page.read_bytes().replace(row, row + b"1"))

    result = check_chart(tmp_path)
    assert result.returncode == 1
    assert "out of date" in result.stderr
