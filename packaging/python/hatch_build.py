"""Adds the `folio` binary to the wheel: the one that FOLIO_BIN names, or else a new build with the profile `dist`."""

import json
import os
import platform
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PACKAGING = Path(__file__).resolve().parent.parent


def build_binary() -> str:
    command = "cargo build --profile dist --locked --package folio --message-format json-render-diagnostics"
    messages = map(json.loads, subprocess.check_output(command.split(), cwd=PACKAGING).splitlines())
    return next(str(message["executable"]) for message in messages if message.get("executable"))


class BinaryHook(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if sys.platform not in ("linux", "darwin"):
            raise RuntimeError("folio-server can be built only on Linux and macOS")
        # packaging/build-wheel replaces this tag with one that it has checked against the binary.
        system = "macosx_11_0" if sys.platform == "darwin" else "linux"
        build_data.update(pure_python=False, tag=f"py3-none-{system}_{platform.machine()}")
        build_data["shared_scripts"][os.environ.get("FOLIO_BIN") or build_binary()] = "folio"

        self.scratch = tempfile.TemporaryDirectory()
        notices = Path(self.scratch.name, "THIRD-PARTY-NOTICES")
        notices.write_bytes(subprocess.check_output([sys.executable, PACKAGING / "notices.py"]))
        build_data["force_include"][str(notices)] = f"folio_server/{notices.name}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self.scratch.cleanup()
