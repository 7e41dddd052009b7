"""Uses a topic's pages and actions in headless Chromium."""

import json
import time
from typing import Any

import pulsar
import pytest
from pulsar.schema import AvroSchema, Integer, JsonSchema, Record, String
from selenium.webdriver.chrome.webdriver import WebDriver

from support.browsing import check_page, click, confirm, fill, follow, texts
from support.monitoring import Server, wait_until

ORDERS = "/admin/v2/persistent/public/default/orders"


class Order(Record):
    item = String()
    count = Integer()


def subscriptions(server: Server, route: str = "stats") -> dict[str, int]:
    stats = json.loads(server.request("GET", f"{ORDERS}/{route}"))
    return {name: state["msgBacklog"] for name, state in stats["subscriptions"].items()}


def search(browser: WebDriver, **fields: str) -> list[str]:
    fill(browser, "#search", **{name.rstrip("_"): text for name, text in fields.items()})
    follow(browser, "#search button")
    return texts(browser, ".message pre")


@pytest.mark.parametrize("codec", ["NONE", "LZ4", "ZLib", "ZSTD", "SNAPPY"])
def test_batches_are_shown_as_single_decoded_messages(
    browser: WebDriver, server: Server, client: pulsar.Client, codec: str
) -> None:
    consumer = client.subscribe("orders", "billing", schema=AvroSchema(Order))
    producer = client.create_producer(
        "orders",
        schema=AvroSchema(Order),
        batching_enabled=True,
        batching_max_publish_delay_ms=60_000,
        compression_type=getattr(pulsar.CompressionType, codec),
    )
    for count, item in enumerate(["lamp", "desk", "chair"]):
        order = Order(item=item, count=count)  # type: ignore[no-untyped-call]
        properties = {"region": "eu" if count else "us"}
        producer.send_async(order, None, properties=properties, partition_key=f"customer-{count}")
    producer.flush()
    browser.get(server.page("orders/messages"))
    check_page(browser, "messages")
    assert [json.loads(text)["item"] for text in texts(browser, ".message pre")] == ["chair", "desk", "lamp"]
    desk = ['{\n  "item": "desk",\n  "count": 1\n}']
    assert search(browser, text='"count":1') == desk
    assert search(browser, text="", key="customer-1") == desk
    assert len(search(browser, key="", property="region=eu")) == 2
    consumer.receive(10_000)
    assert search(browser, property="", from_="An ID", at=str(consumer.receive(10_000).message_id()))[:1] == desk
    assert len(search(browser, from_="A time", at="5m")) == 3
    assert search(browser, at="2999-01-01") == []
    follow(browser, ".tabs a:last-child")
    check_page(browser, "schemas")
    assert [field["name"] for field in json.loads(texts(browser, "pre")[0])["fields"]] == ["item", "count"]


def test_the_tail_is_followed_live(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    consumer, producer = client.subscribe("orders", "billing"), client.create_producer("orders")
    producer.send(b"wanted 0")
    browser.get(server.page("orders/messages?text=wanted"))
    click(browser, "#follow")
    for payload in [b"other", b"wanted 1"]:
        producer.send(payload)
    wait_until(lambda: texts(browser, ".message pre") == ["wanted 1", "wanted 0"])
    producer.send(b"wanted 2")
    wait_until(lambda: texts(browser, ".message pre") == ["wanted 2", "wanted 1", "wanted 0"])
    check_page(browser, "tail")
    assert consumer.receive(10_000).data() == b"wanted 0"


def test_policies_show_their_level(browser: WebDriver, server: Server) -> None:
    server.request("PUT", ORDERS)
    server.request("POST", f"{ORDERS}/messageTTL?messageTTL=3600")
    retention = {"retentionTimeInMinutes": 60, "retentionSizeInMB": 100}
    server.request("POST", "/admin/v2/namespaces/public/default/retention", retention)
    browser.get(server.page("orders/policies"))
    check_page(browser, "policies")
    assert texts(browser, "tbody :is(th, td)")[:5] == ["messageTTL", "topic", "3600", "retention", "namespace"]


@pytest.mark.parametrize("schema", [None, pulsar.schema.StringSchema(), JsonSchema(Order), AvroSchema(Order)])
def test_a_test_message_reaches_a_consumer(
    browser: WebDriver, server: Server, client: pulsar.Client, schema: Any
) -> None:
    consumer = client.subscribe("orders", "billing", schema=schema or pulsar.schema.BytesSchema())
    schemas = server.request("GET", "/admin/v2/schemas/public/default/orders/schemas")
    text = '{"item": "é", "count": 2}'
    browser.get(server.page("orders/messages"))
    click(browser, "[data-dialog=publish]")
    fill(browser, "#publish", key="k", properties="broken", payload=text)
    assert "name=value" in confirm(browser)
    fill(browser, "#publish", properties="a=b=c\n\nd = e")
    check_page(browser, "publish")
    assert confirm(browser).startswith("Published")
    message = consumer.receive(10_000)
    assert (message.partition_key(), message.properties()) == ("k", {"a": "b=c", "d": "e"})
    value = message.value()
    assert (value.item, value.count) == ("é", 2) if hasattr(value, "item") else message.data() == text.encode()
    wait_until(lambda: [json.loads(each) for each in texts(browser, ".message pre")] == [json.loads(text)])
    assert server.request("GET", "/admin/v2/schemas/public/default/orders/schemas") == schemas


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
    check_page(browser, "skip")
    click(browser, "#skip .cancel")
    assert subscriptions(server)["billing"] == 10
    ask("skip")
    fill(browser, "#skip", count="3")
    assert confirm(browser) == "Skipped the messages."
    wait_until(lambda: texts(browser, ".note b:first-of-type") == ["10", "7"])

    ask("reset")
    fill(browser, "#reset", id="third")
    assert "Expected a message ID" in confirm(browser)
    check_page(browser, "reset")
    fill(browser, "#reset", id="9999:3")
    assert "does not have this message" in confirm(browser)
    fill(browser, "#reset", id=str(ids[8]))
    assert (confirm(browser), subscriptions(server)["billing"]) == ("Reset the subscription.", 2)
    ask("reset")
    assert (confirm(browser), subscriptions(server)["billing"]) == ("Reset the subscription.", 10)
    ask("reset")
    click(browser, "#reset [value=time]")
    assert "Enter a date" in confirm(browser)
    browser.execute_script("document.querySelector('[name=time]').value = '2999-01-01T00:00'")
    assert "in the future" in confirm(browser)
    time.sleep(1)
    now = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())
    browser.execute_script("document.querySelector('[name=time]').value = arguments[0]", now)
    assert (confirm(browser), subscriptions(server)["billing"]) == ("Reset the subscription.", 0)

    wait_until(lambda: "consumerName" in server.request("GET", f"{ORDERS}/stats"))
    ask("delete-subscription")
    assert "has consumers" in confirm(browser)
    consumer.close()
    assert (confirm(browser), subscriptions(server)) == ("Deleted the subscription.", {"archive": 10})
    producer.close()
    click(browser, "[data-dialog=delete-topic]")
    click(browser, "#delete-topic [name=force]")
    follow(browser, "#delete-topic [type=submit]")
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
    assert (confirm(browser), subscriptions(server, "partitioned-stats")) == ("Skipped the messages.", {"billing": 0})
    click(browser, "[data-dialog=delete-topic]")
    click(browser, "#delete-topic [name=force]")
    follow(browser, "#delete-topic [type=submit]")
    assert "no topics yet" in texts(browser, "main")[0]


def test_compacted_values_have_their_own_warning(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    client.create_producer("orders").send(b"value", partition_key="key")
    server.request("PUT", f"{ORDERS}/compaction")
    wait_until(lambda: "SUCCESS" in server.request("GET", f"{ORDERS}/compaction"))
    browser.get(server.page("orders"))
    assert texts(browser, ".subscription .buttons > *") == ["Delete…"]
    click(browser, ".subscription button")
    assert "last value of each key is lost" in texts(browser, "dialog[open]")[0]
    assert (confirm(browser), subscriptions(server)) == ("Deleted the compacted values.", {})
