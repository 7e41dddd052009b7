"""Reads /metrics with the parser of Prometheus's Python client."""

from contextlib import closing
from pathlib import Path

import pulsar
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from support.monitoring import SUBSCRIPTION, TOPIC, Server, serving, wait_until


def scrape(server: Server) -> list[Sample]:
    families = list(text_string_to_metric_families(server.request("GET", "/metrics")))
    assert all(family.type in ("counter", "gauge") and family.documentation for family in families)
    samples = [sample for family in families for sample in family.samples]
    assert len({(sample.name, *sample.labels.items()) for sample in samples}) == len(samples)
    return samples


def only(samples: list[Sample], name: str) -> Sample:
    [sample] = [sample for sample in samples if sample.name == name]
    return sample


def test_names_stay_text_in_labels(server: Server, client: pulsar.Client) -> None:
    consumer = client.subscribe(TOPIC, SUBSCRIPTION)
    client.create_producer(TOPIC).send(b"message")
    consumer.receive()
    samples = scrape(server)
    backlog = only(samples, "pulsar_subscription_back_log")
    labels = {"cluster": "standalone", "namespace": "public/default", "topic": TOPIC, "subscription": SUBSCRIPTION}
    assert (backlog.labels, backlog.value) == (labels, 1)
    unprefixed = {sample.name for sample in samples if not sample.name.startswith(("pulsar_", "folio_"))}
    assert unprefixed <= {"process_resident_memory_bytes"}


def test_rates_rise_with_traffic_and_return_to_zero(server: Server, client: pulsar.Client) -> None:
    consumer, producer = client.subscribe("rates", "s"), client.create_producer("rates")

    def rates() -> list[float]:
        samples = scrape(server)
        return [only(samples, f"pulsar_{name}").value for name in ["rate_in", "rate_out", "subscription_msg_rate_out"]]

    def rates_after_a_message() -> list[float]:
        producer.send(b"message")
        consumer.acknowledge(consumer.receive())
        return rates()

    wait_until(lambda: all(rates_after_a_message()))
    wait_until(lambda: not any(rates()))


def test_backlog_is_reported_after_a_crash(tmp_path: Path) -> None:
    with serving(tmp_path) as server, closing(server.client()) as client:
        client.subscribe("orders", "billing").close()
        producer = client.create_producer("orders")
        for _ in range(7):
            producer.send(bytes(100))
        size = only(scrape(server), "pulsar_storage_size").value
    with serving(tmp_path) as server:
        samples = scrape(server)
    names = ["pulsar_subscription_back_log", "pulsar_storage_size", "pulsar_storage_backlog_size"]
    assert [only(samples, name).value for name in names] == [7, size, size]
