"""Fixtures of the interoperability tests. Run the tests with `ci/interop python`.

`SERVER_COMMAND` is the command that starts the server, such as `folio serve`. The tests append `--data`, `--listen`
and `--http` to it. If `PULSAR_URL` and `PULSAR_HTTP_URL` are set, the tests use that server instead and skip the
restart tests.
"""

import os
import shlex
import signal
import uuid
from collections.abc import Iterator

import pulsar
import pytest

pytest.register_assert_rewrite("support")

from support.admin import Admin
from support.messages import connect
from support.server import Server


@pytest.fixture(scope="session")
def session_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server | None]:
    """The server that all tests share, or `None` if they use an external one."""
    if os.environ.get("PULSAR_URL") and os.environ.get("PULSAR_HTTP_URL"):
        yield None
        return
    if not os.environ.get("SERVER_COMMAND"):
        pytest.exit("set SERVER_COMMAND, or both PULSAR_URL and PULSAR_HTTP_URL", pytest.ExitCode.USAGE_ERROR)
    server = Server(shlex.split(os.environ["SERVER_COMMAND"]), tmp_path_factory.mktemp("server"))
    yield server
    server.stop(signal.SIGKILL)


@pytest.fixture
def server(session_server: Server | None) -> Server:
    """The running server, for tests that restart it."""
    if session_server is None:
        pytest.skip("an external server cannot be restarted")
    session_server.ensure_running()
    return session_server


@pytest.fixture
def url(session_server: Server | None) -> str:
    if session_server is None:
        return os.environ["PULSAR_URL"]
    session_server.ensure_running()
    return session_server.url


@pytest.fixture
def admin(session_server: Server | None) -> Admin:
    if session_server is None:
        return Admin(os.environ["PULSAR_HTTP_URL"])
    session_server.ensure_running()
    return Admin(session_server.http_url)


@pytest.fixture
def client(url: str) -> Iterator[pulsar.Client]:
    with connect(url) as client:
        yield client


@pytest.fixture
def name() -> str:
    """A short topic name that no other test uses."""
    return f"py-{uuid.uuid4().hex[:16]}"


@pytest.fixture
def topic(name: str) -> str:
    """The full name of the persistent topic `name`."""
    return f"persistent://public/default/{name}"
