"""Uses a topic's pages in headless Chromium."""

import json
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
    fill(browser, "#publish", properties="a=1\na =2")
    assert '"a" is given twice' in confirm(browser)
    fill(browser, "#publish", properties="a=b=c\n\nd = e")
    check_page(browser, "publish")
    assert confirm(browser).startswith("Published")
    message = consumer.receive(10_000)
    assert (message.partition_key(), message.properties()) == ("k", {"a": "b=c", "d": "e"})
    value = message.value()
    assert (value.item, value.count) == ("é", 2) if hasattr(value, "item") else message.data() == text.encode()
    wait_until(lambda: [json.loads(each) for each in texts(browser, ".message pre")] == [json.loads(text)])
    assert server.request("GET", "/admin/v2/schemas/public/default/orders/schemas") == schemas


def test_a_search_from_a_message_covers_the_topic(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    server.request("PUT", f"{ORDERS}/partitions", 4)
    producer = client.create_producer("orders")
    for index in range(40):
        producer.send(f"value {index}".encode(), partition_key=f"k-{index}")

    for key in [38, 3]:
        browser.get(server.page("orders/messages?key=k-10"))
        follow(browser, ".message .id")
        assert search(browser, key=f"k-{key}") == [f"value {key}"]

    assert search(browser, key="k-7") == ["value 7"]
    browser.back()
    wait_until(lambda: texts(browser, ".message pre") == ["value 3"])
    assert browser.execute_script("return document.querySelector('#search [name=key]').value") == "k-3"


def test_a_message_has_all_its_properties_on_its_own_page(
    browser: WebDriver, server: Server, client: pulsar.Client
) -> None:
    properties = {f"name-{index:02}": str(index) * 300 for index in range(25)}
    client.create_producer("orders").send(b"value", properties=properties, partition_key="k" * 300)
    browser.get(server.page("orders/messages"))
    assert texts(browser, ".message .note a") == ["Show all"]

    follow(browser, ".message .note a")
    check_page(browser, "properties")
    assert texts(browser, ".pair") == [f"{name}={value}" for name, value in properties.items()]
    assert texts(browser, ".key") == ["k" * 300]


def test_the_focus_follows_its_subscription(browser: WebDriver, server: Server) -> None:
    server.request("PUT", f"{ORDERS}/subscription/billing")
    browser.get(server.page("orders"))
    browser.execute_script("document.querySelector('[data-dialog=delete-subscription]').focus()")

    server.request("PUT", f"{ORDERS}/subscription/archive")
    wait_until(lambda: texts(browser, "h3") == ["archive", "billing"])
    assert browser.switch_to.active_element.get_dom_attribute("data-target") == "billing"
