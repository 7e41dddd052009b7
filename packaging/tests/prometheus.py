"""Runs a real Prometheus with a release's pod monitor and rules, in place of the Prometheus Operator."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlencode

from clients import get
from containers import wait_until
from kubernetes import CHART, Json, background
from node import Node

ADDRESS = "127.0.0.1:9090"
SELECTOR = re.compile(r"(\w+)\{([^}]*)\}")
GROUPING = re.compile(r"\bby \(([^)]*)\)")


def _scrape_config(node: Node) -> Json:
    """Translates the pod monitor, and fails on any field that it does not know."""
    monitor = node.release.one("PodMonitor")
    assert monitor["spec"].keys() == {"selector", "podMetricsEndpoints"}
    (endpoint,) = map(dict, monitor["spec"]["podMetricsEndpoints"])

    def file(reference: Json) -> str:
        path = node.folder / f"{reference['name']}-{reference['key']}"
        path.write_bytes(node.release.secret(reference))
        return str(path)

    port = endpoint.pop("port")
    targets = [
        {
            "targets": [f"{pod.container.address}:{pod.port(port)}"],
            "labels": {"namespace": node.release.namespace, "pod": pod.manifest["metadata"]["name"]},
        }
        for pod in node.pods.values()
        if pod.matches(monitor["spec"]["selector"]["matchLabels"])
    ]
    config = {
        "job_name": "{namespace}/{name}".format(**monitor["metadata"]),
        "static_configs": targets,
        "scheme": endpoint.pop("scheme"),
        "metrics_path": endpoint.pop("path"),
        "scrape_interval": endpoint.pop("interval"),
        "honor_labels": endpoint.pop("honorLabels"),
        "authorization": {"credentials_file": file(endpoint.pop("authorization")["credentials"])},
    }
    if tls := endpoint.pop("tlsConfig", None):
        config["tls_config"] = {"server_name": tls["serverName"], "ca_file": file(tls["ca"]["secret"])}
    assert not endpoint
    return config


@contextmanager
def scraping(node: Node) -> Iterator[None]:
    """Runs Prometheus, and waits until it has scraped every pod."""
    # The rules are loaded as they are, and again without their delays, so that they fire during a test.
    spec = node.release.one("PrometheusRule")["spec"]
    (group,) = spec["groups"]
    hurried = [rule | {"for": "0s", "labels": {"hurried": "true"}} for rule in group["rules"]]
    (node.folder / "rules.json").write_text(
        json.dumps(spec | {"groups": [group, {"name": "hurried", "rules": hurried}]})
    )
    config = {
        "global": {"evaluation_interval": "1s"},
        "rule_files": ["rules.json"],
        "scrape_configs": [_scrape_config(node)],
    }
    (node.folder / "prometheus.json").write_text(json.dumps(config))

    options = [f"--config.file={node.folder}/prometheus.json", f"--storage.tsdb.path={node.folder}/series"]
    with background(node.folder / "prometheus.log", "prometheus", f"--web.listen-address={ADDRESS}", *options):
        wait_until("Prometheus is ready", lambda: get(f"http://{ADDRESS}/-/ready")[0] == 200, interval=0.5)
        wait_until("every pod is scraped", lambda: len(query("up == 1")) == len(node.pods), interval=0.5)
        yield


def _call(path: str, **parameters: str) -> Any:
    status, body = get(f"http://{ADDRESS}/api/v1/{path}?{urlencode(parameters)}")
    assert status == 200, f"{parameters}: {body}"
    return json.loads(body)["data"]


def query(expression: str) -> list[Json]:
    """Returns the labels of each series in the result."""
    return [series["metric"] for series in _call("query", query=expression)["result"]]


def firing() -> dict[str, list[str]]:
    """Returns the descriptions of the alerts that fire, by name."""
    alerts: dict[str, list[str]] = {}
    for alert in _call("alerts")["alerts"]:
        if alert["state"] == "firing":
            alerts.setdefault(alert["labels"]["alertname"], []).append(alert["annotations"]["description"])
    return alerts


def check_names(expression: str) -> None:
    """Fails unless each metric, label and listed value exists. PromQL itself accepts any name."""
    grouped = {label for labels in GROUPING.findall(expression) for label in labels.split(", ")}
    # The server reports only the reasons that apply, and the manual lists all.
    reasons = re.findall(r"^\| `(\w+)`", (CHART.parents[2] / "docs/server/diagnosis.md").read_text(), re.MULTILINE)

    for selector in SELECTOR.finditer(expression):
        assert query(selector[0]), f"nothing matches {selector[0]}"
        series = query(selector[1])
        matchers = dict(re.findall(r'(\w+)[=!~]+"([^"]*)"', selector[2]))
        for label in grouped | matchers.keys():
            assert all(label in labels for labels in series), f"{selector[1]} has no label {label}"
        for label, pattern in matchers.items():
            known = reasons if label == "reason" else [labels[label] for labels in series]
            assert set(pattern.split("|")) <= set(known), f"{pattern} has an unknown {label}"

    rest = GROUPING.sub("", SELECTOR.sub("", expression))
    words = set(re.findall(r"\b[a-z]\w*\b(?!\s*\()", rest))
    assert words <= {"or"}, f"no job is selected for {words}"
