from collections.abc import Iterator
from pathlib import Path

import pulsar
import pytest
from selenium.webdriver.chrome.webdriver import WebDriver

from support import browsing
from support.monitoring import Server, serving


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with serving(tmp_path / "server") as server:
        yield server


@pytest.fixture
def client(server: Server) -> Iterator[pulsar.Client]:
    client = server.client()
    yield client
    client.close()


@pytest.fixture(scope="session")
def chromium() -> Iterator[WebDriver]:
    with browsing.start() as browser:
        yield browser


@pytest.fixture
def browser(chromium: WebDriver) -> WebDriver:
    """Returns a browser without the page and the log of an earlier test."""
    chromium.get("about:blank")
    chromium.get_log("browser")
    return chromium
