"""Confirms the console's destructive actions in headless Chromium, also while their responses are late or lost."""

import json
import time

import pulsar
import pytest
from selenium.webdriver import ActionChains, Keys
from selenium.webdriver.chrome.webdriver import WebDriver
from selenium.webdriver.common.by import By

from support.browsing import (
    NARROW,
    WIDE,
    check_page,
    click,
    confirm,
    effect,
    fill,
    follow,
    outcome,
    resize,
    submit,
    texts,
)
from support.forwarder import forward
from support.monitoring import Server, wait_until

ORDERS = "/admin/v2/persistent/public/default/orders"
ENTER_TIME = """
    const input = document.querySelector("[name=time]");
    input.value = arguments[0];
    input.dispatchEvent(new Event("input", { bubbles: true }));
"""
IS_FOCUS_VISIBLE = """
    const { left, top, width } = document.activeElement.getBoundingClientRect();
    return document.activeElement.contains(document.elementFromPoint(left + width / 2, top + 2));
"""


def subscriptions(server: Server, route: str = "stats") -> dict[str, int]:
    stats = json.loads(server.request("GET", f"{ORDERS}/{route}"))
    return {name: state["msgBacklog"] for name, state in stats["subscriptions"].items()}


def publish_batches(client: pulsar.Client, batches: int, size: int) -> None:
    producer = client.create_producer(
        "orders", batching_enabled=True, batching_max_messages=size + 1, batching_max_publish_delay_ms=60_000
    )
    for _ in range(batches):
        for _ in range(size):
            producer.send_async(b"message", None)
        producer.flush()
    producer.close()


def test_skip_reset_and_delete_wait_for_a_confirmation(
    browser: WebDriver, server: Server, client: pulsar.Client
) -> None:
    server.request("PUT", f"{ORDERS}/subscription/archive")
    consumer, producer = client.subscribe("orders", "billing"), client.create_producer("orders")
    ids = [producer.send(b"message") for _ in range(10)]
    browser.get(server.page("orders"))

    def ask(action: str) -> None:
        click(browser, f"[data-dialog={action}][data-target=billing]")

    ask("skip")
    fill(browser, "#skip", count="3")
    assert effect(browser) == "This skips 3 messages."
    check_page(browser, "skip")
    click(browser, "#skip .cancel")
    assert subscriptions(server)["billing"] == 10
    ask("skip")
    fill(browser, "#skip", count="3")
    assert confirm(browser) == "Skipped 3 messages of “billing”."
    wait_until(lambda: texts(browser, ".note b:first-of-type") == ["10", "7"])

    ask("reset")
    fill(browser, "#reset", id="third")
    assert "not a message ID" in effect(browser)
    assert texts(browser, "#reset [type=submit]:disabled") == ["Reset"]
    fill(browser, "#reset", id="9999:3")
    assert "no message with this ID" in effect(browser)
    fill(browser, "#reset", id=str(ids[8]))
    assert effect(browser) == "This brings back no messages, and skips 5 messages."
    assert confirm(browser) == "Reset “billing”, which brought back no messages, and skipped 5 messages."
    assert subscriptions(server)["billing"] == 2
    ask("reset")
    assert confirm(browser) == "Reset “billing”, which brought back 8 messages, and skipped no messages."
    assert subscriptions(server)["billing"] == 10
    ask("reset")
    click(browser, "#reset [value=time]")
    assert "Enter a date" in effect(browser)
    browser.execute_script(ENTER_TIME, "2999-01-01T00:00")
    assert "in the future" in effect(browser)
    time.sleep(1)
    now = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())
    browser.execute_script(ENTER_TIME, now)
    assert confirm(browser).endswith("skipped 10 messages.")
    assert subscriptions(server)["billing"] == 0

    wait_until(lambda: "consumerName" in server.request("GET", f"{ORDERS}/stats"))
    ask("delete-subscription")
    assert "or select Force" in confirm(browser)
    consumer.close()
    assert confirm(browser) == "Deleted “billing”, and discarded no messages."
    assert subscriptions(server) == {"archive": 10}
    producer.close()
    click(browser, "[data-dialog=delete-topic]")
    click(browser, "#delete-topic [name=force]")
    assert effect(browser) == "This deletes 10 messages, and any that arrive before you confirm."
    assert "can create it again" in browser.find_element(By.CSS_SELECTOR, "dialog[open]").text
    assert confirm(browser).startswith("Deleted persistent://public/default/orders, with 10 messages.")
    follow(browser, "main a")
    assert "no topics yet" in texts(browser, "main")[0]


def test_actions_cover_all_partitions(browser: WebDriver, server: Server) -> None:
    server.request("PUT", f"{ORDERS}/partitions", 3)
    server.request("PUT", f"{ORDERS}/subscription/billing")
    browser.get(server.page("orders"))
    for key in "abcd":
        click(browser, "[data-dialog=publish]")
        fill(browser, "#publish", key=key, payload=key)
        assert confirm(browser).startswith("Published")
    check_page(browser, "partitioned")
    follow(browser, ".subscription a")
    assert sorted(texts(browser, ".message pre")) == list("abcd")
    follow(browser, ".tabs a")
    click(browser, "[data-dialog=skip]")
    assert confirm(browser) == "Skipped 4 messages of “billing”."
    assert subscriptions(server, "partitioned-stats") == {"billing": 0}
    click(browser, "[data-dialog=delete-topic]")
    click(browser, "#delete-topic [name=force]")
    assert "with 4 messages" in confirm(browser)
    follow(browser, "main a")
    assert "no topics yet" in texts(browser, "main")[0]


def test_compacted_values_have_their_own_warning(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    client.create_producer("orders").send(b"value", partition_key="key")
    server.request("PUT", f"{ORDERS}/compaction")
    wait_until(lambda: "SUCCESS" in server.request("GET", f"{ORDERS}/compaction"))
    browser.get(server.page("orders"))
    assert texts(browser, ".subscription .buttons > *") == ["Delete…"]
    click(browser, ".subscription button")
    assert "last value of each key is lost" in texts(browser, "dialog[open]")[0]
    assert (confirm(browser), subscriptions(server)) == ("Deleted at least 1 compacted value.", {})


def test_skip_states_the_messages_of_batches(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    server.request("PUT", f"{ORDERS}/subscription/billing")
    publish_batches(client, 130, 1_000)
    browser.get(server.page("orders"))

    click(browser, "[data-dialog=skip]")
    fill(browser, "#skip", count="10")
    assert effect(browser) == "This skips 10 messages."
    check_page(browser, "skip-batches")
    assert confirm(browser) == "Skipped 10 messages of “billing”."

    click(browser, "[data-dialog=delete-subscription]")
    assert effect(browser) == "This discards 129,990 messages, and any that arrive before you confirm."


def test_a_sent_request_cannot_be_cancelled(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    server.request("PUT", f"{ORDERS}/subscription/billing")
    publish_batches(client, 2, 5)
    browser.get(server.page("orders"))
    click(browser, "[data-dialog=skip]")
    click(browser, "#skip [value=all]")
    effect(browser)
    cancel = browser.find_element(By.CSS_SELECTOR, "#skip .cancel")

    browser.set_network_conditions(latency=2_500, throughput=-1)
    try:
        submit(browser)
        ActionChains(browser, duration=0).click(cancel).send_keys(Keys.ESCAPE * 3).perform()
        assert texts(browser, "#skip[open][aria-busy=true] .target") == ["billing"]
        assert outcome(browser) == "Skipped 10 messages in 2 entries of “billing”."
    finally:
        browser.delete_network_conditions()
    assert texts(browser, "dialog[open]") == []


def test_a_lost_response_is_reported_and_a_retry_skips_nothing_more(
    browser: WebDriver, server: Server, client: pulsar.Client
) -> None:
    server.request("PUT", f"{ORDERS}/subscription/billing")
    publish_batches(client, 30, 1)

    with forward(f"http://{server.http_address}") as network:
        browser.get(server.page("orders").replace(server.http_address, network.url.removeprefix("pulsar://")))
        click(browser, "[data-dialog=skip]")
        fill(browser, "#skip", count="10")
        effect(browser)

        network.muted.set()
        submit(browser)
        wait_until(lambda: subscriptions(server)["billing"] == 20)

        # The browser now repeats the request by itself, because the connection had been used before.
        network.muted.clear()
        network.drop_connections()
        assert "may have happened" in outcome(browser)
        wait_until(lambda: texts(browser, ".note b")[0] == "20")
        assert confirm(browser).startswith("Skipped no messages")
        assert subscriptions(server)["billing"] == 20

        click(browser, "[data-dialog=publish]")
        network.muted.set()
        submit(browser)
        wait_until(lambda: subscriptions(server)["billing"] == 21)
        network.muted.clear()
        network.drop_connections()
        assert "may have happened" in outcome(browser)
    assert subscriptions(server)["billing"] == 21


def test_a_second_enter_sends_nothing(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    server.request("PUT", f"{ORDERS}/subscription/billing")
    publish_batches(client, 3, 1)
    browser.get(server.page("orders"))
    click(browser, "[data-dialog=skip]")
    fill(browser, "#skip", count="0")
    click(browser, "#skip [value=all]")
    effect(browser)

    form = browser.find_element(By.CSS_SELECTOR, "#skip form")
    browser.execute_script("arguments[0].requestSubmit(); arguments[0].requestSubmit()", form)
    assert outcome(browser) == "Skipped 3 messages of “billing”."
    requests = browser.execute_script("return performance.getEntriesByType('resource').map(entry => entry.name)")
    assert sum("choice=all" in url for url in requests) == 2, "a preview and one action"


def test_a_publish_names_the_quota_that_holds_it(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    server.request("PUT", f"{ORDERS}/subscription/billing")
    client.create_producer("orders").send(bytes(2_000))
    quota = {"limitSize": 1_000, "policy": "producer_request_hold"}
    server.request("POST", "/admin/v2/namespaces/public/default/backlogQuota", quota)
    browser.get(server.page("orders"))
    wait_until(lambda: texts(browser, "#producers .stall"))

    click(browser, "[data-dialog=publish]")
    wait_until(lambda: "backlogQuota" in effect(browser))
    reason = confirm(browser)
    assert "backlogQuota" in reason and "may have happened" not in reason


def press(browser: WebDriver, selector: str) -> None:
    """Presses a button with the keyboard, without scrolling to it."""
    script = "document.querySelector(arguments[0]).focus({ preventScroll: true })"
    browser.execute_script(script, selector)
    ActionChains(browser).send_keys(Keys.ENTER).perform()


@pytest.mark.parametrize("width", [WIDE, NARROW])
def test_a_notice_does_not_cover_the_focus(browser: WebDriver, server: Server, width: int) -> None:
    for index in range(20):
        server.request("PUT", f"{ORDERS}/subscription/s{index:02}")
    browser.get(server.page("orders"))
    resize(browser, width)
    try:
        button = "[data-dialog=reset][data-target=s08]"
        browser.execute_script("document.querySelector(arguments[0]).scrollIntoView()", button)
        press(browser, button)
        assert confirm(browser).startswith("Reset")
        wait_until(lambda: browser.execute_script(IS_FOCUS_VISIBLE))
        assert browser.switch_to.active_element.get_dom_attribute("data-target") == "s08"

        for _ in range(20):
            ActionChains(browser).key_down(Keys.SHIFT).send_keys(Keys.TAB).key_up(Keys.SHIFT).perform()
            assert browser.execute_script(IS_FOCUS_VISIBLE), browser.switch_to.active_element.text
    finally:
        resize(browser, WIDE)


def test_the_focus_stays_near_what_is_deleted(browser: WebDriver, server: Server) -> None:
    for name in "abcd":
        server.request("PUT", f"{ORDERS}/subscription/{name}")
    browser.get(server.page("orders"))

    def delete(name: str, remaining: str) -> None:
        press(browser, f"[data-dialog=delete-subscription][data-target={name}]")
        assert confirm(browser).startswith("Deleted")
        wait_until(lambda: texts(browser, "h3") == list(remaining))

    delete("b", remaining="acd")
    assert texts(browser, ":focus h3") == ["c"]
    ActionChains(browser).send_keys(Keys.TAB).perform()
    assert texts(browser, "section:focus-within h3") == ["c"]
    delete("d", remaining="ac")
    assert texts(browser, ":focus h3") == ["c"]

    # Another client deletes the subscription whose dialog is open.
    press(browser, "[data-dialog=delete-subscription][data-target=c]")
    server.request("DELETE", f"{ORDERS}/subscription/c")
    wait_until(lambda: texts(browser, "h3") == ["a"])
    ActionChains(browser).send_keys(Keys.ESCAPE).perform()
    wait_until(lambda: texts(browser, ":focus h3") == ["a"])

    # The focus also outlasts a refresh.
    server.request("PUT", f"{ORDERS}/subscription/e")
    wait_until(lambda: texts(browser, "h3") == ["a", "e"])
    assert texts(browser, ":focus h3") == ["a"]

    delete("a", remaining="e")
    delete("e", remaining="")
    assert texts(browser, "#live :focus")[0].startswith("There are none")

    press(browser, "[data-dialog=delete-topic]")
    assert confirm(browser).startswith("Deleted")
    assert len(texts(browser, "main a:focus")) == 1
