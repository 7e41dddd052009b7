"""Checks in headless Chromium that names stay text, and who can read and change what."""

import base64
import hmac
import http.server
import json
import os
import threading
from pathlib import Path

import pulsar
import pytest
from selenium.common.exceptions import JavascriptException
from selenium.webdriver.chrome.webdriver import WebDriver

from support.browsing import check_page, click, confirm, follow, texts
from support.monitoring import CONSUMER, SUBSCRIPTION, TOPIC, Server, serving, wait_until

ORDERS = "/admin/v2/persistent/public/default/orders"
PAYLOAD = "\n</code></pre><img src=x onerror=alert(3)>" + "x" * 500


def test_policy_blocks_scripts_and_markup_from_text(browser: WebDriver, server: Server) -> None:
    browser.get(server.page())
    inject = "const s = document.createElement('script'); s.append('document.title = 1'); document.body.append(s)"
    browser.execute_script(inject)
    assert browser.title == "Folio: standalone"
    assert browser.get_log("browser") != []
    with pytest.raises(JavascriptException, match="TrustedHTML"):
        browser.execute_script("document.body.innerHTML = '<b>'")


def test_names_and_payloads_stay_text(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    browser.get(server.page())
    consumers = [client.subscribe(TOPIC, SUBSCRIPTION, consumer_name=CONSUMER), client.subscribe("x" * 400, "y" * 400)]
    producer = client.create_producer(TOPIC, producer_name=CONSUMER)
    producer.send(PAYLOAD.encode(), properties={CONSUMER: SUBSCRIPTION}, partition_key=SUBSCRIPTION)
    # The names arrive through a refresh.
    wait_until(lambda: len(texts(browser, "tr.consumer")) == len(consumers) and texts(browser, "tr.topic td")[2] == "1")
    check_page(browser, "names")
    names = [texts(browser, f"tr.{row} th bdi")[0] for row in ["topic", "subscription", "consumer"]]
    assert names == [TOPIC, SUBSCRIPTION, CONSUMER]

    follow(browser, "tr.topic a")
    check_page(browser, "names-summary")
    assert texts(browser, ":is(h1, h3, tbody th) bdi") == [TOPIC, SUBSCRIPTION, CONSUMER, CONSUMER]
    follow(browser, ".subscription a")
    check_page(browser, "names-messages")
    assert texts(browser, ".message :is(.key, .pair bdi, pre)") == [SUBSCRIPTION, CONSUMER, SUBSCRIPTION, PAYLOAD]
    follow(browser, ".tabs a")
    click(browser, "[data-dialog=skip]")
    check_page(browser, "names-dialog")
    assert texts(browser, "#skip .target") == [SUBSCRIPTION]
    assert confirm(browser) == f"Skipped 1 message of “{SUBSCRIPTION}”."
    wait_until(lambda: texts(browser, ".note b")[0] == "0")


def test_an_action_reaches_only_the_subscription_that_it_names(
    browser: WebDriver, server: Server, client: pulsar.Client
) -> None:
    names = ["%41", ".", "..", "A", "a b", "a+b", "a/../A", "a?force=true#"]
    for name in names:
        client.subscribe("orders", name).close()
    browser.get(server.page("orders"))
    while names:
        wait_until(lambda: texts(browser, "h3") == names)
        click(browser, "[data-dialog=delete-subscription]")
        assert confirm(browser) == f"Deleted “{names[0]}”, and discarded no messages."
        del names[0]
        assert json.loads(server.request("GET", f"{ORDERS}/subscriptions")) == names


class BlankPage(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<title>another origin</title>")


def test_another_origin_can_neither_read_nor_change(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    client.subscribe("orders", "billing").close()
    client.create_producer("orders").send(b"secret")
    attempts = """
        const [page, skip, publish, socket, done] = arguments;
        const body = '{"messages": [{"payload": "forged"}]}';
        const read = (url, options) => fetch(url, options).then((response) => response.text(), () => "");
        Promise.all([
            read(page),
            read(skip, { method: "POST", mode: "no-cors" }),
            read(skip, { method: "POST", headers: { "X-Folio-Console": "1" } }),
            read(publish, { method: "POST", mode: "no-cors", body }),
            new Promise((resolve) => Object.assign(new WebSocket(socket), {
                onopen: () => resolve("open"),
                onerror: () => resolve(""),
            })),
        ]).then(done);
    """
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), BlankPage) as other:
        threading.Thread(target=other.serve_forever, daemon=True).start()
        browser.get(f"http://127.0.0.1:{other.server_port}/")
        other.shutdown()
    assert browser.title == "another origin"
    urls = [
        server.page("orders/messages"),
        f"http://{server.http_address}{ORDERS}/subscription/billing/skip_all",
        f"http://{server.http_address}/topics/persistent/public/default/orders",
        f"ws://{server.http_address}/ws/v2/reader/persistent/public/default/orders",
    ]
    assert browser.execute_async_script(attempts, *urls) == [""] * 5
    stats = json.loads(server.request("GET", f"{ORDERS}/stats"))
    assert (stats["msgInCounter"], stats["subscriptions"]["billing"]["msgBacklog"]) == (1, 1)


def test_token_is_given_as_the_password(browser: WebDriver, tmp_path: Path) -> None:
    def encode(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    key = os.urandom(32)
    claims = encode(b'{"alg":"HS256"}') + "." + encode(b'{"sub":"root"}')
    token = claims + "." + encode(hmac.digest(key, claims.encode(), "sha256"))
    settings = ["authenticationEnabled=true", "authorizationEnabled=true", "superUserRoles=root"]
    with serving(tmp_path, *settings, f"tokenSecretKey=data:;base64,{base64.b64encode(key).decode()}") as server:
        client = pulsar.Client(server.url, authentication=pulsar.AuthenticationToken(token))
        client.subscribe("orders", "billing")
        client.close()
        browser.get(server.page())
        assert texts(browser, "dl") == []
        browser.get(f"http://any:{token}@{server.http_address}/")
        follow(browser, "tr.topic a")
        click(browser, "[data-dialog=publish]")
        assert confirm(browser).startswith("Published")
        wait_until(lambda: texts(browser, ".note b")[0] == "1")
        click(browser, "[data-dialog=skip]")
        assert confirm(browser) == "Skipped 1 message of “billing”."
