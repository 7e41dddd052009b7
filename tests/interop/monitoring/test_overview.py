"""Uses the console's overview in headless Chromium."""

from pathlib import Path

import pulsar
from selenium.webdriver.chrome.webdriver import WebDriver
from selenium.webdriver.common.by import By

from support.browsing import check_page, fill, follow, texts
from support.monitoring import Server, serving, wait_until


def test_empty_server(browser: WebDriver, server: Server) -> None:
    browser.get(server.page())
    check_page(browser, "empty")
    assert "no topics yet" in texts(browser, "main")[0]


def test_page_refreshes_itself_and_says_when_it_cannot(browser: WebDriver, tmp_path: Path) -> None:
    with serving(tmp_path) as server:
        browser.get(server.page())
        fill(browser, "form", filter="half typed")
        server.request("PUT", "/admin/v2/persistent/public/default/orders")
        wait_until(lambda: texts(browser, "tr.topic bdi") == ["persistent://public/default/orders"])
        assert browser.switch_to.active_element.get_property("value") == "half typed"
    wait_until(lambda: "out of date" in texts(browser, "#stale")[0])


def test_a_stuck_consumer_is_explained(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    server.request("PUT", "/admin/v2/persistent/public/default/payments/partitions", 3)
    shared = pulsar.ConsumerType.Shared
    stuck = client.subscribe("orders", "billing", shared, consumer_name="worker-1", receiver_queue_size=50)
    healthy = [
        client.subscribe(topic, name, shared, consumer_name=f"{name}-1", message_listener=pulsar.Consumer.acknowledge)
        for topic, name in [("orders", "shipping"), ("payments", "ledger")]
    ]
    orders, payments = client.create_producer("orders"), client.create_producer("payments")
    browser.get(server.page())
    for index in range(1_565):
        orders.send(bytes(200))
        payments.send(bytes(100), partition_key=str(index))
    wait_until(lambda: any("permits" in text for text in texts(browser, ".stall")))
    wait_until(lambda: texts(browser, "tr.topic td:nth-of-type(3)") == ["1,565", "0"])
    check_page(browser, "stuck")
    [reason] = texts(browser, ".stall")
    assert stuck.consumer_name() in reason and "50" in reason
    assert texts(browser, "tr.partition bdi") == [f"partition {index}" for index in range(3)]
    for line in browser.find_elements(By.TAG_NAME, "polyline"):
        heights = [float(point.split(",")[1]) for point in str(line.get_dom_attribute("points")).split()]
        assert min(heights) < 100, "the line has left the axis"

    follow(browser, "#topics a.warn")
    assert texts(browser, "tr.topic bdi") == ["persistent://public/default/orders"]
    follow(browser, "tr.topic a")
    check_page(browser, "summary")
    assert [stuck.consumer_name() in text for text in texts(browser, ".subscription .stall")] == [True]
    assert len(texts(browser, "section.subscription")) == len(healthy)


def test_rates_backlog_consumers_and_replication(
    browser: WebDriver, server: Server, client: pulsar.Client, tmp_path: Path
) -> None:
    def row(selector: str) -> list[str]:
        browser.get(server.page())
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
    browser.get(server.page())
    follow(browser, "thead a")
    follow(browser, "a[rel=next]")
    check_page(browser, "many")
    assert names() == [f"topic-{index:03}" for index in range(50, 100)]
    fill(browser, "form", filter="topic-11")
    follow(browser, "button")
    assert names() == [f"topic-{index}" for index in range(110, 120)]


def test_the_focus_follows_its_topic(browser: WebDriver, server: Server, client: pulsar.Client) -> None:
    for topic in "abc":
        client.subscribe(topic, "billing").close()
    browser.get(server.page())
    browser.execute_script("document.querySelectorAll('tr.topic a')[2].focus()")

    client.create_producer("c").send(b"message")
    wait_until(lambda: texts(browser, "tr.topic a")[0].endswith("/c"))
    assert browser.switch_to.active_element.text == "persistent://public/default/c"


def test_a_filter_keeps_the_view_and_says_what_it_counts(
    browser: WebDriver, server: Server, client: pulsar.Client
) -> None:
    server.request("PUT", "/admin/v2/persistent/public/default/orders/partitions", 4)
    server.request("PUT", "/admin/v2/persistent/public/default/orders/subscription/billing")
    server.request("PUT", "/admin/v2/persistent/public/default/orders-idle")
    client.create_producer("orders-partition-3").send(b"message")
    browser.get(server.page())
    wait_until(lambda: texts(browser, "#topics a.warn"))
    follow(browser, "#topics a.warn")

    fill(browser, "form", filter="orders ")
    follow(browser, "button")
    assert texts(browser, "tr.topic :is(bdi, .tag)") == ["persistent://public/default/orders", "4 partitions"]

    fill(browser, "form", filter="-3")
    follow(browser, "button")
    check_page(browser, "filtered")
    assert texts(browser, "tr.topic .tag") == ["counts only 1 of 4 partitions"]
