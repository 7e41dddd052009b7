"""Options and fixtures of the cluster checks. Run them with `ci/cluster`."""

import signal
from collections.abc import Iterator

import pytest

from support.cluster.servers import Servers


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rounds", type=int, default=50, help="the number of faults in the chaos check")
    parser.addoption("--seed", type=int, default=1, help="selects the victims and the timing of the faults")
    parser.addoption("--outage-seconds", type=int, default=30, help="the duration of each outage")


def pytest_configure() -> None:
    # Unwind, so that the brokers are killed.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.fixture
def servers() -> Iterator[Servers]:
    servers = Servers()
    yield servers
    servers.start_stopped()
