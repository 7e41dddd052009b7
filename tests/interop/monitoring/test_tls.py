"""Uses the console over TLS in headless Chromium, as users who are not superusers."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from selenium.webdriver.chrome.webdriver import WebDriver

from support.browsing import check_page, click, confirm, follow, texts
from support.certificates import Authority, TlsServer
from support.monitoring import wait_until

ORDERS = "persistent/shop/eu/orders"


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    authority = Authority(tmp_path)
    authority.issue("localhost")
    return authority


@pytest.fixture
def port(authority: Authority, tmp_path: Path) -> Iterator[int]:
    """Serves a topic of the tenant `shop`, whose administrator is `owner`. The role `reader` may consume."""
    with TlsServer(authority, tmp_path / "server").running() as server:
        for method, path, body in [
            ("PUT", "tenants/shop", {"adminRoles": ["owner"], "allowedClusters": ["standalone"]}),
            ("PUT", "namespaces/shop/eu", None),
            ("POST", "namespaces/shop/eu/permissions/reader", ["consume"]),
            ("PUT", f"{ORDERS}/subscription/billing", None),
            ("PUT", "persistent/shop/eu/invoices", None),
        ]:
            root = authority.bearer("root")
            response = authority.request(server.https_port, method, f"/admin/v2/{path}", body, headers=root)
            assert response.status == 204, response
        yield server.https_port


def test_a_tenants_administrator_deletes_a_topic(browser: WebDriver, authority: Authority, port: int) -> None:
    browser.get(f"https://any:{authority.token('owner')}@localhost:{port}/console/{ORDERS}")
    check_page(browser, "tls")
    click(browser, "[data-dialog=publish]")
    assert confirm(browser).startswith("Published")
    wait_until(lambda: texts(browser, ".note b")[0] == "1")

    click(browser, "[data-dialog=delete-topic]")
    assert confirm(browser) == "Deleted persistent://shop/eu/orders, with 1 message."
    check_page(browser, "deleted")
    follow(browser, "main a")
    check_page(browser, "namespace")
    assert texts(browser, "#topics a") == ["persistent://shop/eu/invoices"]


def test_a_consumer_is_refused_with_a_page(browser: WebDriver, authority: Authority, port: int) -> None:
    browser.get(f"https://any:{authority.token('reader')}@localhost:{port}/console/{ORDERS}")
    follow(browser, ".tabs a[href$=policies]")
    assert "Unauthorized" in texts(browser, "#problem")[0]
    follow(browser, "main a")
    assert texts(browser, "h3") == ["billing"]

    follow(browser, ".brand")
    assert texts(browser, "main a") == ["The topics of shop/eu"]
