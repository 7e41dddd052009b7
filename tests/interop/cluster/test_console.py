"""Uses the console in headless Chromium, through a broker that does not own the topic."""

from collections.abc import Iterator

import pytest
from selenium.webdriver.chrome.webdriver import WebDriver

from support import browsing
from support.browsing import check_page, click, confirm, effect, fill, follow, texts
from support.cluster.brokers import run_cluster
from support.cluster.servers import Servers
from support.monitoring import wait_until

ORDERS = "/console/persistent/public/default/orders"


@pytest.fixture
def browser() -> Iterator[WebDriver]:
    with browsing.start() as browser:
        yield browser


@pytest.mark.parametrize("relays", ["false", "true"])
def test_topic_of_another_broker(browser: WebDriver, servers: Servers, relays: str) -> None:
    with run_cluster(servers, f"console-{relays}", 2, f"clusterRelayEnabled={relays}") as cluster:
        entry, owner = cluster.brokers
        cluster.admin("PUT", "orders/subscription/billing")
        cluster.move("orders", owner)

        browser.get(f"{entry.http_url}{ORDERS}/messages")
        for payload in "abc":
            click(browser, "[data-dialog=publish]")
            fill(browser, "#publish", payload=payload)
            assert confirm(browser).startswith("Published")
        wait_until(lambda: texts(browser, ".message pre") == list("cba"))

        follow(browser, ".tabs a")
        check_page(browser, "cluster-summary")
        assert browser.current_url == f"{(entry if relays == 'true' else owner).http_url}{ORDERS}"
        click(browser, "[data-dialog=skip]")
        fill(browser, "#skip", count="2")
        assert effect(browser) == "This skips 2 messages."
        assert confirm(browser) == "Skipped 2 messages of “billing”."
        wait_until(lambda: texts(browser, ".note b")[0] == "1")

        click(browser, "[data-dialog=reset]")
        assert confirm(browser) == "Reset “billing”, which brought back 2 messages, and skipped no messages."
        click(browser, "[data-dialog=delete-topic]")
        assert confirm(browser) == "Deleted persistent://public/default/orders, with 3 messages."

        browser.get(f"{entry.http_url}{ORDERS}")
        assert "does not exist" in texts(browser, "#problem")[0]


def test_topic_that_moves_under_an_open_dialog(browser: WebDriver, servers: Servers) -> None:
    with run_cluster(servers, "console-move", 2) as cluster:
        first, second = cluster.brokers
        cluster.admin("PUT", "orders/subscription/billing")
        cluster.move("orders", first)
        with cluster.client() as client:
            client.create_producer("orders").send(b"message")

        browser.get(f"{first.http_url}{ORDERS}")
        click(browser, "[data-dialog=skip]")
        assert effect(browser) == "This skips 1 message."
        cluster.move("orders", second)
        assert "moved to another broker" in confirm(browser)

        browser.refresh()
        assert texts(browser, ".note b")[0] == "1"
