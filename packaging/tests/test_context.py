"""Tests which files Dockerfile.dockerignore keeps out of the image's build context. Needs no container engine."""

import re
import subprocess
from pathlib import Path, PurePosixPath

ROOT = Path(__file__).parents[2]


def tracked_files() -> list[str]:
    return subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True).rstrip("\0").split("\0")


def translate(pattern: str) -> str:
    """Returns a regular expression for the paths that Docker excludes for a pattern.

    A pattern starts at the root of the context, and excludes everything in a folder that it matches. `*` stays within
    one name, and `**/` stands for any number of folders.
    """
    assert re.fullmatch(r"(\*\*/)?([\w./-]|\*(?!\*))+", pattern), f"this test cannot translate {pattern}"
    escaped = re.escape(pattern.strip("/"))
    return escaped.replace(r"\*\*/", "(.+/)?").replace(r"\*", "[^/]*") + "(/|$)"


def excluded(paths: list[str]) -> list[str]:
    lines = (ROOT / "packaging/Dockerfile.dockerignore").read_text().splitlines()
    patterns = [translate(line) for line in lines if line and not line.startswith("#")]
    return [path for path in paths if any(re.match(pattern, path) for pattern in patterns)]


def is_built_separately(file: str) -> bool:
    """Returns whether a file is the manifest of a Maven project or of a Cargo workspace."""
    name = PurePosixPath(file).name
    if name == "Cargo.toml":
        return "[workspace]" in (ROOT / file).read_text().splitlines()
    return name == "pom.xml"


def test_every_tracked_file_is_in_the_context() -> None:
    # Git would take a missing file for a deleted one, and the binary's version would end in `-modified`.
    assert excluded(tracked_files()) == []


def test_build_folders_are_not_in_the_context() -> None:
    projects = [PurePosixPath(file).parent for file in tracked_files() if is_built_separately(file)]
    outputs = [str(project / "target/output") for project in projects]
    assert "target/output" in outputs

    outputs += ["target-loom/output", "dist/output", "folio-data/output"]
    assert excluded(outputs) == outputs
