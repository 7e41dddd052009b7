"""Replicated subscriptions between Apache Pulsar and Folio. Run these tests with `ci/migration`."""

import json
import os
import shlex
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pulsar
import pytest

from support.admin import Admin, topic_path
from support.messages import connect, numbered, read_available, wait_until
from support.replicated import FREQUENCY, PULSAR, Site, assert_held, consume, replicate
from support.server import Server

pytestmark = pytest.mark.timeout(300)

Mesh = Callable[[Sequence[str]], list[Site[Server]]]


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    script = Path(__file__).parents[3] / "ci" / "pulsar"
    server = Server(["bash", str(script), "serve", "--no-sync", *FREQUENCY], tmp_path_factory.mktemp("pulsar"))
    try:
        server.ensure_running()
        yield server
    finally:
        server.stop(signal.SIGKILL)


@pytest.fixture
def mesh(reference: Server, tmp_path: Path) -> Iterator[Mesh]:
    """Returns a function that connects Pulsar with new Folio servers of the given names. Pulsar's site is first."""
    tenant = f"t{os.urandom(4).hex()}"

    def create(names: Sequence[str]) -> list[Site[Server]]:
        servers = {PULSAR: reference}
        for name in names:
            cluster = f"{tenant}-{name}"
            command = [*shlex.split(os.environ["SERVER_COMMAND"]), *FREQUENCY, "--set", f"clusterName={cluster}"]
            servers[cluster] = Server(command, tmp_path / name)
            stack.callback(servers[cluster].stop, signal.SIGKILL)
            servers[cluster].ensure_running()

        topic = replicate(servers, tenant)
        sites = [Site(server, stack.enter_context(connect(server.url)), topic) for server in servers.values()]
        for site in sites:
            site.publish([])
        return sites

    with ExitStack() as stack:
        yield create


@pytest.mark.parametrize("names", [["us"], ["us", "eu"]], ids=["two", "three"])
def test_a_consumer_moves_to_folio_and_back_while_all_clusters_publish(mesh: Mesh, names: list[str]) -> None:
    sites = mesh(names)
    old, new, *others = sites
    values = numbered(3 * len(sites))
    first, second, third = (values[start : start + len(sites)] for start in range(0, len(values), len(sites)))

    def publish(batch: Sequence[bytes]) -> None:
        for site, value in zip(sites, batch, strict=True):
            site.publish([value])
        old.settle()

    consumer = old.subscribe()
    publish(first)
    publish(second)
    consume(consumer, first)
    for site in [new, *others]:
        site.expect(second)
    consumer.close()

    assert new.report("stats")["subscriptions"]["s"]["isReplicated"]
    old.settle()
    publish(third)
    consume(new.subscribe(), second)
    for site in [old, *others]:
        site.expect(third)

    assert new.report("internalStats")["numberOfEntries"] == len(values)
    assert read_available(new.client.create_reader(new.topic, pulsar.MessageId.earliest)) == values


def test_pulsar_follows_exactly_through_a_backlog_that_it_has_sent(mesh: Mesh) -> None:
    old, new = mesh(["us"])
    values = numbered(300)
    old.publish(values)

    consumer = new.subscribe()
    old.expect(values)
    consume(consumer, values[:123])
    old.expect(values[123:])


def test_the_snapshots_of_a_long_backlog_survive_a_restart(mesh: Mesh) -> None:
    old, new = mesh(["us"])
    new.subscribe().close()
    values = numbered(8)
    for value in values:
        new.publish([value])
        old.settle()

    new.server.stop(signal.SIGKILL)
    new.server.ensure_running()
    consume(new.subscribe(), values[:2])
    old.expect(values[2:])


def test_folio_spares_a_message_that_pulsar_has_not_received(mesh: Mesh) -> None:
    old, new = mesh(["us"])
    consumer = old.subscribe()
    new.client.create_producer(new.topic, batching_enabled=False).send(b"local", disable_replication=True)
    new.publish([b"shared"])

    consume(consumer, [b"shared"])
    new.expect([b"local"])


def test_a_place_from_before_a_restore_is_void(mesh: Mesh, tmp_path: Path) -> None:
    old, new = mesh(["us"])
    consumer = old.subscribe()

    def copy_store(source: str, destination: str) -> None:
        new.server.stop(signal.SIGTERM)
        shutil.rmtree(tmp_path / destination, ignore_errors=True)
        shutil.copytree(tmp_path / source, tmp_path / destination)
        new.server.ensure_running()

    copy_store("us", "backup")
    new.publish([b"lost"])
    old.publish([])
    old.settle()
    position = new.report("internalStats")["lastConfirmedEntry"]

    copy_store("backup", "us")
    Admin(new.server.http_url).change("POST", "brokers/resume-replication", "")
    new.publish([b"new"])
    assert new.report("internalStats")["lastConfirmedEntry"] == position
    consume(consumer, [b"lost"])
    old.settle()
    old.publish([])
    new.expect([b"new"])

    consume(consumer, [b"new"])
    new.expect([])


def assert_held_until_enabled(old: Site[Server], new: Site[Server], unconsumed: bytes) -> None:
    """Checks that a consumer on Folio moves Pulsar past `unconsumed` only once an operator has approved."""
    assert_held(old, new, unconsumed)
    new.enable()
    old.expect([])


@pytest.mark.parametrize("cause", ["late", "skipped"])
def test_pulsar_keeps_a_message_that_folio_has_passed_unconsumed(mesh: Mesh, cause: str) -> None:
    old, new = mesh(["us"])
    old.client.subscribe(old.topic, "s").close()
    old.publish([b"unconsumed"])

    if cause == "late":
        new.client.subscribe(new.topic, "s", replicate_subscription_state_enabled=True).close()
    else:
        new.subscribe().close()
        Admin(new.server.http_url).change("POST", topic_path(new.topic, "subscription/s/skip_all"), "")
    assert_held_until_enabled(old, new, b"unconsumed")


@pytest.mark.parametrize("method", ["backup", "copy"])
def test_pulsar_keeps_a_message_that_folio_has_lost_in_a_restore(mesh: Mesh, tmp_path: Path, method: str) -> None:
    old, new = mesh(["us"])
    old.client.subscribe(old.topic, "s").close()
    consumer = new.subscribe()
    new.publish([b"consumed"])
    consume(consumer, [b"consumed"])
    old.expect([])
    consumer.close()

    data = tmp_path / "us" / "data"
    backup = tmp_path / "backup"
    new.server.stop(signal.SIGTERM)
    if method == "copy":
        shutil.copytree(data, backup / "data")
    new.server.ensure_running()
    if method == "backup":
        folio = shlex.split(os.environ["SERVER_COMMAND"])[0]
        subprocess.run([folio, "backup", str(backup), "--url", new.server.http_url], check=True)
    new.publish([b"lost"])

    new.server.stop(signal.SIGKILL)
    shutil.rmtree(data)
    shutil.copytree(backup / "data", data)
    new.server.ensure_running()
    Admin(new.server.http_url).change("POST", "brokers/resume-replication", "")
    new.publish([])
    old.publish([])
    old.settle()
    assert old.backlog() == [b"lost"]

    assert_held_until_enabled(old, new, b"lost")


@pytest.mark.parametrize("origin", ["pulsar", "folio"])
def test_pulsar_keeps_a_message_that_folio_has_lost_with_its_topic(mesh: Mesh, origin: str) -> None:
    old, new = mesh(["us"])
    old.client.subscribe(old.topic, "s").close()
    (old if origin == "pulsar" else new).publish([b"lost"])

    Admin(new.server.http_url).change("DELETE", topic_path(new.topic, "").rstrip("/") + "?force=true", "")
    new.publish([])
    old.publish([])
    assert_held_until_enabled(old, new, b"lost")


@pytest.mark.parametrize("release", ["enable", "consume"])
def test_pulsar_keeps_a_backlog_from_before_the_replication(mesh: Mesh, release: str) -> None:
    old, new = (replace(site, topic=site.topic.replace("/shop/", "/late/")) for site in mesh(["us"]))
    tenant = old.topic.split("/")[2]
    namespace = f"namespaces/{tenant}/late"
    clusters = [PULSAR, f"{tenant}-us"]

    Admin(old.server.http_url).change("PUT", namespace, json.dumps({"replication_clusters": [PULSAR]}))
    old.client.subscribe(old.topic, "s").close()
    old.client.create_producer(old.topic, batching_enabled=False).send(b"early")
    Admin(new.server.http_url).change("PUT", namespace, json.dumps({"replication_clusters": clusters}))
    old.set_clusters(clusters)
    old.publish([])
    new.publish([])

    # Setting the flag does not approve of a backlog that the operator has not been warned about.
    new.client.subscribe(new.topic, "s").close()
    new.enable()
    wait_until(lambda: "without a copy here" in new.server.log_text(), "the hold is logged")

    if release == "enable":
        assert_held_until_enabled(old, new, b"early")
    else:
        new.publish([b"later"])
        consume(new.subscribe(), [b"later"])
        consumer = old.client.subscribe(old.topic, "s")
        consume(consumer, [b"early"])
        consumer.close()
        old.expect([])


def test_a_topic_that_begins_with_pulsars_copies_is_not_held(mesh: Mesh) -> None:
    old, new = (replace(site, topic=f"{site.topic}-new") for site in mesh(["us"]))
    tenant = new.topic.split("/")[2]
    new.set_clusters([f"{tenant}-us"])
    values = numbered(3)
    old.client.subscribe(old.topic, "s").close()
    old.publish(values)

    new.set_clusters([PULSAR, f"{tenant}-us"])
    new.publish([])
    consume(new.subscribe(), values[:2])
    old.expect(values[2:])


@pytest.mark.parametrize("cause", ["unload", "restart"])
def test_a_reconnect_does_not_undo_a_seek_on_pulsar(mesh: Mesh, cause: str) -> None:
    old, new = mesh(["us"])
    old.client.subscribe(old.topic, "retaining").close()
    values = numbered(3)
    old.publish(values)
    consumer = new.subscribe()
    old.expect(values)
    consume(consumer, values)
    old.expect([])
    consumer.close()
    old.settle()

    admin = Admin(old.server.http_url)
    admin.change("POST", topic_path(old.topic, "subscription/s/resetcursor/1"), "")
    old.expect(values)
    if cause == "unload":
        admin.change("PUT", topic_path(old.topic, "unload"), "")
    else:
        new.server.stop(signal.SIGTERM)
        new.server.ensure_running()

    new.publish([])
    old.publish([])
    old.settle()
    assert old.backlog() == values
