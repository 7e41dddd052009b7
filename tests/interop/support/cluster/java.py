"""Runs a program of the Java suite from its source."""

import subprocess
import tempfile
from functools import cache
from pathlib import Path

from support.cluster.servers import ROOT

SUITE = ROOT / "tests/interop/java"


@cache
def class_path() -> str:
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / "class-path"
        command = ["mvn", "-B", "-q", "dependency:build-classpath", f"-Dmdep.outputFile={file}"]
        subprocess.run(command, cwd=SUITE, check=True)
        return file.read_text()


def start_java(program: str, log: Path, *arguments: str) -> subprocess.Popen[str]:
    """Starts a program with pipes for its standard input and output. Its Pulsar client logs to `log`."""
    command = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", class_path()]
    command += [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("java.util.zip", "sun.net")]
    command += [f"-Dorg.slf4j.simpleLogger.{option}" for option in (f"logFile={log}", "showDateTime=true")]
    command += [str(SUITE / f"src/test/java/folio/interop/{program}.java"), *arguments]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
