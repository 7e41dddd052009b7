"""A topic with a replicated subscription, in Apache Pulsar and in Folio."""

import json
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import pulsar

from support.admin import Admin, topic_path
from support.messages import EARLIEST, QUIET_MS, payloads, receive, send, wait_until

PERIOD_SECONDS = 0.2
FREQUENCY = ["--set", f"replicatedSubscriptionsSnapshotFrequencyMillis={round(PERIOD_SECONDS * 1000)}"]
PULSAR = "standalone"


class Endpoint(Protocol):
    """A single server, or a broker of a cluster."""

    url: str
    http_url: str

    def log_text(self) -> str: ...


@dataclass(frozen=True)
class Site[Server: Endpoint]:
    """One cluster's instance of a topic with the subscription `s`."""

    server: Server
    client: pulsar.Client
    topic: str

    def report(self, route: str) -> dict[str, Any]:
        value = Admin(self.server.http_url).get(topic_path(self.topic, route))
        assert isinstance(value, dict), value
        return value

    def publish(self, values: Sequence[bytes]) -> None:
        """Publishes `values`, and waits until the other clusters have them."""
        producer = self.client.create_producer(self.topic, batching_enabled=False)
        send(producer, values)
        producer.close()

        def is_replicated() -> bool:
            remotes = self.report("stats")["replication"].values()
            return bool(remotes) and all(each["connected"] and each["replicationBacklog"] == 0 for each in remotes)

        wait_until(is_replicated, "the messages are replicated")

    def set_clusters(self, clusters: Sequence[str]) -> None:
        """Sets the replication clusters of the topic's namespace."""
        namespace = "/".join(self.topic.split("/")[2:4])
        admin = Admin(self.server.http_url)
        response = admin.request("POST", f"namespaces/{namespace}/replication", json.dumps(clusters))
        assert response.status in {200, 204}, response

    def subscribe(self) -> pulsar.Consumer:
        consumer: pulsar.Consumer = self.client.subscribe(
            self.topic, "s", initial_position=EARLIEST, replicate_subscription_state_enabled=True
        )
        return consumer

    def enable(self) -> None:
        """Makes the subscription replicated, and ends its hold."""
        status = topic_path(self.topic, "subscription/s/replicatedSubscriptionStatus")
        Admin(self.server.http_url).change("POST", status, "true")

    def backlog(self) -> list[bytes] | None:
        """Returns what a consumer would receive, or `None` if the subscription is missing."""
        if "s" not in self.report("stats")["subscriptions"]:
            return None

        consumer = self.client.subscribe(self.topic, "s")
        values = []
        try:
            while True:
                values.append(consumer.receive(QUIET_MS).data())
        except pulsar.Timeout:
            return values
        finally:
            consumer.close()

    def expect(self, values: Sequence[bytes]) -> None:
        wait_until(lambda: self.backlog() == list(values), f"the backlog is {values[:5]}")

    def settle(self) -> None:
        """Waits until no entry is added for several periods. On Pulsar, that includes the markers of all clusters."""

        def is_quiet() -> bool:
            before = self.report("internalStats")["lastConfirmedEntry"]
            time.sleep(5 * PERIOD_SECONDS)
            return bool(self.report("internalStats")["lastConfirmedEntry"] == before)

        wait_until(is_quiet, "no more markers are written")


def replicate(servers: Mapping[str, Endpoint], tenant: str) -> str:
    """Creates a namespace that all the named clusters replicate to each other. Returns the name of a topic in it."""
    for server in servers.values():
        admin = Admin(server.http_url)
        for cluster, other in servers.items():
            data = json.dumps({"serviceUrl": other.http_url, "brokerServiceUrl": other.url})
            assert other is server or admin.request("PUT", f"clusters/{cluster}", data).status == 200
        admin.change("PUT", f"tenants/{tenant}", json.dumps({"allowedClusters": list(servers)}))
        admin.change("PUT", f"namespaces/{tenant}/shop", json.dumps({"replication_clusters": list(servers)}))
        admin.change("POST", f"namespaces/{tenant}/shop/deduplication", "true")

    return f"persistent://{tenant}/shop/orders"


def consume(consumer: pulsar.Consumer, values: Sequence[bytes]) -> None:
    messages = receive(consumer, len(values))
    assert payloads(messages) == list(values)
    for message in messages:
        consumer.acknowledge(message)


def assert_held(old: Site[Endpoint], new: Site[Endpoint], unconsumed: bytes) -> None:
    """Checks that a consumer on Folio does not move Pulsar past `unconsumed`."""
    consumer = new.subscribe()
    new.publish([b"later"])
    consume(consumer, [b"later"])
    wait_until(lambda: "set-replicated-subscription-status" in new.server.log_text(), "the hold is logged")
    old.publish([])
    old.settle()
    backlog = old.backlog()
    assert backlog == [unconsumed, b"later"], backlog
    consumer.close()
