"""Uses the status page in headless Chromium."""

import base64
import hmac
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pulsar
import pytest
from selenium.webdriver.chrome.options import Options
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.chrome.webdriver import WebDriver
from selenium.webdriver.common.by import By

from support import CONSUMER, SUBSCRIPTION, TOPIC, Server, serving, wait_until


@pytest.fixture(scope="module")
def browser() -> Iterator[WebDriver]:
    options = Options()
    options.binary_location = shutil.which("chromium") or "chromium"
    flags = "headless disable-gpu disable-quic no-first-run no-proxy-server window-size=1280,900 disable-sync"
    for flag in [*flags.split(), "disable-background-networking", "disable-component-update"]:
        options.add_argument(f"--{flag}")
    if hasattr(os, "geteuid") and os.geteuid() == 0:
        options.add_argument("--no-sandbox")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    with WebDriver(options, Service(shutil.which("chromedriver"))) as browser:
        yield browser


def texts(browser: WebDriver, selector: str) -> list[str]:
    script = "return [...document.querySelectorAll(arguments[0])].map(element => element.textContent)"
    found: list[str] = browser.execute_script(script, selector)
    return found


def follow(browser: WebDriver, selector: str) -> None:
    """Clicks an element, and waits for the page that it leads to."""
    before = browser.current_url
    browser.find_element(By.CSS_SELECTOR, selector).click()
    wait_until(lambda: browser.current_url != before and texts(browser, "footer"))


def check_page(browser: WebDriver, name: str) -> None:
    """Checks that the page is styled, fits the window, loads nothing else and has logged no error."""
    if directory := os.environ.get("SCREENSHOTS"):
        assert browser.save_screenshot(f"{directory}/{name}.png")
    assert browser.get_log("browser") == []
    assert browser.execute_script("return performance.getEntriesByType('resource').length") == 0
    assert browser.execute_script("return document.documentElement.scrollWidth <= innerWidth")
    assert browser.find_element(By.TAG_NAME, "dl").value_of_css_property("display") == "grid"


def test_empty_server(browser: WebDriver, server: Server) -> None:
    browser.get(f"http://{server.http_address}/")
    check_page(browser, "empty")
    assert "no topics yet" in texts(browser, "main")[0]


def test_policy_blocks_scripts_in_the_page(browser: WebDriver, server: Server) -> None:
    browser.get(f"http://{server.http_address}/")
    inject = "const s = document.createElement('script'); s.text = 'document.title = 1'; document.body.append(s)"
    browser.execute_script(inject)
    assert browser.title == "Folio: standalone"
    assert any("Content Security Policy" in entry["message"] for entry in browser.get_log("browser"))


def test_names_stay_text(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    consumers = [client.subscribe(TOPIC, SUBSCRIPTION, consumer_name=CONSUMER), client.subscribe("x" * 400, "y" * 400)]
    client.create_producer(TOPIC).send(b"message")
    browser.get(f"http://{server.http_address}/")
    check_page(browser, "names")
    names = [texts(browser, f"tr.{row} th bdi")[0] for row in ["topic", "subscription", "consumer"]]
    assert names == [TOPIC, SUBSCRIPTION, CONSUMER]
    assert len(texts(browser, "tr.consumer")) == len(consumers)

    follow(browser, "tr.topic a")
    check_page(browser, "one-topic")
    assert texts(browser, "tr.topic bdi") == [TOPIC]
    assert browser.find_element(By.NAME, "filter").get_property("value") == TOPIC
    assert texts(browser, "body :is(script, img, style)") == []


def test_rates_backlog_consumers_and_replication(
    browser: WebDriver, server: Server, client: pulsar.Client, tmp_path: Path
) -> None:
    def row(selector: str) -> list[str]:
        browser.get(f"http://{server.http_address}/")
        return texts(browser, f"{selector} td")

    with serving(tmp_path / "west", "clusterName=west") as west:
        server.request("PUT", "/admin/v2/clusters/west", {"brokerServiceUrl": west.url})
        server.request("POST", "/admin/v2/namespaces/public/default/replication", ["standalone", "west"])
        shared = pulsar.ConsumerType.Shared
        workers = [client.subscribe("orders", "billing", shared, consumer_name=f"worker-{n}") for n in range(2)]
        client.subscribe("orders", "archive").close()
        client.subscribe("shop/eu/invoices", "audit").close()
        producer = client.create_producer("orders")
        for _ in range(600):
            producer.send(bytes(1_000))
        wait_until(lambda: row("tr.topic")[0] != "0")
        check_page(browser, "traffic")
        _, _, backlog, _, _, producers, consumers = row("tr.topic")[:7]
        assert (backlog, producers, consumers) == ("1,200", "1", str(len(workers)))
        wait_until(lambda: row(".remotes")[0:3:2] == ["1 of 1", "0"])
    producer.send(b"late")
    wait_until(lambda: row(".remotes")[0:3:2] == ["0 of 1", "1"])
    check_page(browser, "disconnected")


def test_many_topics_are_paged_filtered_and_sorted(browser: WebDriver, server: Server) -> None:
    def names() -> list[str]:
        return [name.rpartition("/")[2] for name in texts(browser, "tr.topic bdi")]

    for index in range(120):
        server.request("PUT", f"/admin/v2/persistent/public/default/topic-{index:03}")
    browser.get(f"http://{server.http_address}/")
    follow(browser, "thead a")
    follow(browser, "a[rel=next]")
    check_page(browser, "many")
    assert names() == [f"topic-{index:03}" for index in range(50, 100)]
    browser.find_element(By.NAME, "filter").send_keys("topic-11")
    follow(browser, "button")
    assert names() == [f"topic-{index}" for index in range(110, 120)]


def test_token_is_given_as_the_password(browser: WebDriver, tmp_path: Path) -> None:
    def encode(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    key = os.urandom(32)
    claims = encode(b'{"alg":"HS256"}') + "." + encode(b'{"sub":"root"}')
    token = claims + "." + encode(hmac.digest(key, claims.encode(), "sha256"))
    settings = ["authenticationEnabled=true", "authorizationEnabled=true", "superUserRoles=root"]
    with serving(tmp_path, *settings, f"tokenSecretKey=data:;base64,{base64.b64encode(key).decode()}") as server:
        browser.get(f"http://{server.http_address}/")
        assert texts(browser, "dl") == []
        browser.get(f"http://any:{token}@{server.http_address}/")
        assert len(texts(browser, "dl")) == 1
