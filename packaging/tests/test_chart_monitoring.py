"""Evaluates the chart's dashboard and alerts in Prometheus, against servers that have the faults."""

import json
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pulsar
import pytest

from clients import connect, get
from containers import run, wait_until
from kubernetes import Json
from node import Node, Pod
from prerequisites import admin, certificate, stores, token, token_key
from prometheus import check_names, firing, query, scraping

pytestmark = pytest.mark.timeout(300)

SHARED = pulsar.ConsumerType.Shared
MONITORING: Json = {
    "podMonitor": {"enabled": True, "token": {"name": "tokens"}, "endpoint": {"interval": "2s"}},
    "prometheusRule": {"enabled": True, "backlogAgeSeconds": 2},
    "dashboard": {"enabled": True},
}


class Alerts:
    """The release's alerts that have not been seen to fire."""

    def __init__(self, node: Node) -> None:
        (group,) = node.release.one("PrometheusRule")["spec"]["groups"]
        self.unseen = {rule["alert"]: rule["expr"] for rule in group["rules"]}

    def expect_none(self) -> None:
        assert [name for name, expression in self.unseen.items() if query(expression)] == []

    def expect(self, name: str, description: str) -> None:
        def fires() -> bool:
            return any(re.search(description, text) for text in firing().get(name, []))

        wait_until(f"{name} fires with {description!r}", fires, interval=0.5)
        check_names(self.unseen.pop(name))


def check_query(expression: str, labels: list[str]) -> None:
    """Fails unless the query has a result with the labels."""
    check_names(expression)
    result = query(expression)
    assert result, f"{expression} has no result"
    assert all(label in series for series in result for label in labels), f"{expression} has no label {labels}"


def check_dashboard(node: Node) -> None:
    (dashboard,) = map(json.loads, node.release.one("ConfigMap")["data"].values())
    variables = {"__rate_interval": "1m"}

    def expand(text: str) -> str:
        return re.sub(r"\$(\w+)", lambda match: variables[match[1]], text)

    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            ((selector, label),) = re.findall(r"^label_values\((.+), (\w+)\)$", variable["query"])
            variables[variable["name"]] = "|".join({series[label] for series in query(expand(selector))})
    assert variables["job"] == f"{node.release.namespace}/folio"
    assert variables["ns"] == "public/default"

    panels = [panel for panel in dashboard["panels"] if panel["type"] != "row"]
    assert panels
    for panel in panels:
        for target in panel["targets"]:
            check_query(expand(target["expr"]), re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]))


def check_that_misspellings_fail() -> None:
    for expression, labels, error in [
        ('up{pod="folio-0"} or pulsar_rate_inn{pod="folio-0"}', [], "nothing matches"),
        ('up{pod="folio-0"} or pulsar_rate_inn', [], "no job is selected"),
        ('sum by (topik) (pulsar_rate_in{pod="folio-0"})', [], "has no label"),
        ('pulsar_rate_in{topik!="a"}', [], "has no label"),
        ('pulsar_rate_in{pod="folio-0"}', ["topik"], "has no label"),
        ('folio_memory_used_bytes{purpose=~"cache|topiks"}', [], "unknown purpose"),
        ('folio_subscription_stalled{reason!~"delaid"}', [], "unknown reason"),
    ]:
        with pytest.raises(AssertionError, match=error):
            check_query(expression, labels)


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[Path]:
    """The server's volume, as a file system that a test can fill."""
    folder = tmp_path / "data-folio-0"
    folder.mkdir()
    run("mount", "--types=tmpfs", "--options=size=200m", "tmpfs", folder)
    yield folder
    run("umount", folder)


def send_without_waiting(producer: pulsar.Producer, count: int, size: int) -> None:
    for _ in range(count):
        producer.send_async(bytes(size), lambda *_: None)


def memory_share(pod: Pod, bearer: str) -> float:
    """Returns how near the server is to refusing clients. It does not wait for a scrape, which would overshoot."""
    metrics = get(f"http://{pod.container.address}:8080/metrics", bearer)[1]
    used = re.findall(r'purpose="(?:process|topics|clients)".* (\d+)', metrics)
    (limit,) = re.findall(r"folio_memory_admission_limit_bytes\{.* (\d+)", metrics)
    return sum(map(int, used)) / int(limit)


@pytest.mark.usefixtures("volume")
def test_every_panel_has_data_and_every_alert_fires(node: Node) -> None:
    node.release.install(token_key(node) | MONITORING | {"settings": {"memoryBudgetMB": 32}})
    pod = node.start(0)
    alerts = Alerts(node)
    url = f"pulsar://{pod.container.address}:6650"
    bearer = token(node)
    login = pulsar.AuthenticationToken(bearer)

    with scraping(node), connect(url, authentication=login) as client:
        producers = {}
        for topic in ("orders", "held", "evicted"):
            admin(node, pod, f"topics create-subscription {topic} --subscription billing")
            producers[topic] = client.create_producer(topic)
        consumer = client.subscribe("orders", "billing", SHARED)
        for _ in range(100):
            producers["orders"].send(b"hello")
            consumer.acknowledge(consumer.receive(30_000))
        drained = "pulsar_in_messages_total == 100 and pulsar_msg_backlog == 0"
        wait_until("the messages are scraped", lambda: query(drained), interval=0.5)
        alerts.expect_none()

        for topic, policy in [("held", "producer_request_hold"), ("evicted", "consumer_backlog_eviction")]:
            admin(node, pod, f"topicPolicies set-backlog-quota {topic} --limit 10K --policy {policy}")
            send_without_waiting(producers[topic], 50, 1024)
        # Nothing listens on this port in the pod's network.
        admin(node, pod, "clusters create eu --url http://127.0.0.1:1 --broker-url pulsar://127.0.0.1:1")
        admin(node, pod, "topics set-replication-clusters orders --clusters standalone,eu")
        producers["orders"].send(b"hello")

        alerts.expect("FolioProducersBlocked", "/held are blocked: backlogQuota")
        alerts.expect("FolioMessagesDropped", "^billing of .*/evicted ")
        alerts.expect("FolioSubscriptionStalled", "^billing of .*/held is stalled: noConsumer")
        alerts.expect("FolioReplicationStalled", "/orders is not being copied to eu: remoteDisconnected")
        alerts.expect("FolioBacklogOld", r"/held is \d.*s old")
        check_dashboard(node)
        check_that_misspellings_fail()

        with connect(url, authentication=login) as crowd:
            while memory_share(pod, bearer) < 0.9:
                for _ in range(10):
                    crowd.subscribe("crowd", "all", SHARED)
            alerts.expect("FolioMemoryNearlyFull", r"^folio-0 is at [\d.]+%")

        consumer.close()
        send_without_waiting(producers["orders"], 200, 1 << 20)
        alerts.expect("FolioStoreRefusingWrites", "volume of folio-0,")
        # Consumers must still reach the server to free its volume.
        assert pod.passes("readinessProbe")
        assert pod.passes("livenessProbe")

        pod.container.stop(signal.SIGKILL)
        alerts.expect("FolioDown", f"pods of {node.release.namespace}/folio,")
    assert not alerts.unseen


def test_cluster_is_scraped_over_tls_and_reports_a_lost_broker(node: Node) -> None:
    node.release.install(token_key(node) | certificate(node) | stores(node) | MONITORING)
    pods = node.start_all()
    alerts = Alerts(node)
    with scraping(node):
        alerts.expect_none()
        pods[1].container.stop(signal.SIGKILL)
        alerts.expect("FolioBrokerMissing", f"^{node.release.namespace}/folio has 2 of 3 brokers")
        alerts.expect_none()
