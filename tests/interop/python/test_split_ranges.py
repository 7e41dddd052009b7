"""Key_Shared with `subscriptionKeySharedUseConsistentHashing=false`, on a server of its own.

The expected values were observed on Apache Pulsar 5.0.1. Each digit is the order in which a consumer subscribed.
"""

import os
import shlex
import signal
from collections.abc import Iterator

import pulsar
import pytest

from support.messages import KEY_SHARED, assert_no_message, numbered, payloads, receive, receive_from_all, send
from support.server import Server

KEYS = [f"key-{index}" for index in range(64)]


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if not os.environ.get("SERVER_COMMAND"):
        pytest.skip("an external server cannot be configured")
    command = [*shlex.split(os.environ["SERVER_COMMAND"]), "--set", "subscriptionKeySharedUseConsistentHashing=false"]
    server = Server(command, tmp_path_factory.mktemp("split"))
    try:
        server.ensure_running()
        yield server.url
    finally:
        server.stop(signal.SIGKILL)


def test_assignment_as_consumers_join_and_leave(client: pulsar.Client, topic: str) -> None:
    producer = client.create_producer(topic)
    consumers: dict[str, pulsar.Consumer] = {}

    def owners_after(changes: str) -> str:
        """Closes each consumer in `changes` that is connected, and connects each other one."""
        for label in changes:
            if label in consumers:
                consumers.pop(label).close()
            else:
                consumers[label] = client.subscribe(topic, "s", KEY_SHARED)
        send(producer, numbered(64), KEYS)
        received = zip(consumers, receive_from_all(list(consumers.values()), 64))
        pairs = sorted((message.data(), label) for label, messages in received for message in messages)
        assert [value for value, _ in pairs] == numbered(64)
        return "".join(label for _, label in pairs)

    assert [owners_after(changes) for changes in ("01234", "1", "0", "56", "2", "7")] == [
        "0411001311104031324024341302012301141101111230133110400200313021",
        "0433003333304033324024343302032303343303333230333330400200333023",
        "3433333333334333324324343332332333343333333233333333433233333323",
        "3466336366534336324324346332352536545636666233633663433233563326",
        "3466336366534336364364346336356536545636666633633663433633563366",
        "3466376766534776764364746736356576545636666673677663433633567366",
    ]


def test_a_moved_key_waits_for_its_previous_consumer(client: pulsar.Client, topic: str) -> None:
    producer, first = client.create_producer(topic), client.subscribe(topic, "s", KEY_SHARED)
    values = numbered(128)
    send(producer, values[:64], KEYS)
    pending = receive(first, 64)
    second = client.subscribe(topic, "s", KEY_SHARED)
    send(producer, values[64:], KEYS)
    assert_no_message(second)
    for message in pending:
        first.acknowledge(message)
    kept, moved = receive_from_all([first, second], 64)
    assert kept and moved and sorted(payloads(kept + moved)) == values[64:]
