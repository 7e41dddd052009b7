"""Producer names and access modes."""

from concurrent.futures import ThreadPoolExecutor, wait

import pulsar
import pytest

from support.messages import DEADLINE_SECONDS, QUIET_MS, connect, payloads, receive

Mode = pulsar.ProducerAccessMode


def test_generated_names_are_distinct(client: pulsar.Client, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    producers = [client.create_producer(topic) for _ in range(3)]
    for producer in producers:
        producer.send(b"x")
    names = [producer.producer_name() for producer in producers]
    assert len(set(names)) == 3 and all(names)
    assert [message.producer_name() for message in receive(consumer, 3)] == names


def test_duplicate_name(client: pulsar.Client, topic: str) -> None:
    first = client.create_producer(topic, producer_name="p")
    with pytest.raises(pulsar.ProducerBusy):
        client.create_producer(topic, producer_name="p")
    first.close()
    assert client.create_producer(topic, producer_name="p").producer_name() == "p"


def test_exclusive_producer_excludes_others(client: pulsar.Client, topic: str) -> None:
    first = client.create_producer(topic, access_mode=Mode.Exclusive)
    with pytest.raises(pulsar.ProducerFenced):
        client.create_producer(topic, access_mode=Mode.Exclusive)
    with pytest.raises(pulsar.ProducerBusy):
        client.create_producer(topic)
    first.close()
    consumer = client.subscribe(topic, "s")
    client.create_producer(topic, access_mode=Mode.Exclusive).send(b"x")
    assert payloads(receive(consumer, 1)) == [b"x"]


def test_shared_producer_excludes_an_exclusive_one(client: pulsar.Client, topic: str) -> None:
    shared = client.create_producer(topic)
    with pytest.raises(pulsar.ProducerFenced):
        client.create_producer(topic, access_mode=Mode.Exclusive)
    assert shared.is_connected()


def test_wait_for_exclusive(client: pulsar.Client, url: str, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    first = client.create_producer(topic, access_mode=Mode.Exclusive)
    # The client closes first, which ends a call that is still waiting.
    with ThreadPoolExecutor() as pool, connect(url) as other:
        second = pool.submit(other.create_producer, topic, access_mode=Mode.WaitForExclusive)
        assert not wait([second], QUIET_MS / 1000).done
        first.send(b"first")
        first.close()
        second.result(DEADLINE_SECONDS).send(b"second")
    assert payloads(receive(consumer, 2)) == [b"first", b"second"]


def test_exclusive_with_fencing(client: pulsar.Client, url: str, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    first = client.create_producer(topic, access_mode=Mode.Exclusive)
    first.send(b"first")
    with connect(url) as other:
        second = other.create_producer(topic, access_mode=Mode.ExclusiveWithFencing)
        with pytest.raises(pulsar.ProducerFenced):
            first.send(b"fenced")
        second.send(b"second")
    assert payloads(receive(consumer, 2)) == [b"first", b"second"]
