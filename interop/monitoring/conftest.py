from collections.abc import Iterator
from pathlib import Path

import pulsar
import pytest

from support import Server, serving


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with serving(tmp_path / "data") as server:
        yield server


@pytest.fixture
def client(server: Server) -> Iterator[pulsar.Client]:
    client = server.client()
    yield client
    client.close()
