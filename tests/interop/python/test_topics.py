"""Non-persistent topics, and subscriptions to several topics."""

import re

import pulsar

from support.admin import Admin
from support.messages import EARLIEST, SHARED, assert_no_message, numbered, payloads, receive, receive_from_all


def non_persistent(name: str) -> str:
    return f"non-persistent://public/default/{name}"


def sources(messages: list[pulsar.Message]) -> dict[str, bytes]:
    return {message.topic_name(): message.data() for message in messages}


def test_non_persistent_topic_delivers_to_each_subscription(client: pulsar.Client, name: str) -> None:
    consumers = [client.subscribe(non_persistent(name), subscription) for subscription in ("a", "b")]
    # A non-persistent topic drops messages that arrive before the consumer's permits.
    assert_no_message(consumers[-1])
    producer = client.create_producer(non_persistent(name))
    for value in numbered(10):
        producer.send(value)
    for consumer in consumers:
        assert payloads(receive(consumer, 10)) == numbered(10)


def test_non_persistent_topic_retains_nothing(client: pulsar.Client, name: str) -> None:
    client.subscribe(non_persistent(name), "s").close()
    producer = client.create_producer(non_persistent(name))
    producer.send(b"without a consumer")
    consumer = client.subscribe(non_persistent(name), "s", initial_position=EARLIEST)
    assert_no_message(consumer)
    producer.send(b"with a consumer")
    assert payloads(receive(consumer, 1)) == [b"with a consumer"]


def test_non_persistent_producer_continues_while_consumers_come_and_go(client: pulsar.Client, name: str) -> None:
    producer = client.create_producer(non_persistent(name), batching_enabled=True)
    results: list[pulsar.Result] = []

    def send(values: list[bytes]) -> None:
        for value in values:
            producer.send_async(value, lambda result, _: results.append(result))
        producer.flush()

    for _ in range(2):
        send([b"without a consumer"] * 10)
        consumer = client.subscribe(non_persistent(name), "s")
        # A non-persistent topic drops messages that arrive before the consumer's permits.
        assert_no_message(consumer)
        send(numbered(10))
        assert payloads(receive(consumer, 10)) == numbered(10)
        consumer.close()
    assert results == [pulsar.Result.Ok] * 40


def test_non_persistent_topic_is_separate_from_the_persistent_one(client: pulsar.Client, name: str, topic: str) -> None:
    consumer = client.subscribe(topic, "s")
    client.create_producer(non_persistent(name)).send(b"non-persistent")
    client.create_producer(topic).send(b"persistent")
    assert payloads(receive(consumer, 1)) == [b"persistent"]


def test_non_persistent_partitioned_topic(client: pulsar.Client, admin: Admin, name: str) -> None:
    admin.create_partitions(non_persistent(name), 2)
    assert admin.partitions(non_persistent(name)) == 2
    consumer = client.subscribe(non_persistent(name), "s", SHARED)
    # A non-persistent topic drops messages that arrive before the consumer's permits.
    assert_no_message(consumer)
    producer = client.create_producer(non_persistent(name))
    for value in numbered(6):
        producer.send(value)
    messages = receive(consumer, 6)
    assert sorted(payloads(messages)) == numbered(6)
    assert set(sources(messages)) == {f"{non_persistent(name)}-partition-{index}" for index in range(2)}


def test_list_of_topics(client: pulsar.Client, admin: Admin, topic: str) -> None:
    admin.create_partitions(f"{topic}-b", 2)
    consumer = client.subscribe([f"{topic}-a", f"{topic}-b"], "s")
    expected = {f"{topic}-a": b"0", f"{topic}-b-partition-0": b"1", f"{topic}-b-partition-1": b"2"}
    for target, value in expected.items():
        client.create_producer(target).send(value)
    assert sources(receive_from_all([consumer], 3)[0]) == expected
    consumer.close()
    assert_no_message(client.subscribe([f"{topic}-a", f"{topic}-b"], "s"))


def test_pattern_matches_existing_topics(client: pulsar.Client, admin: Admin, topic: str) -> None:
    """Later topics are not tested: the client ignores `pattern_auto_discovery_period` and looks for them every 60 s."""
    admin.create_partitions(f"{topic}-in-b", 2)
    expected = {f"{topic}-in-a": b"0", f"{topic}-in-b-partition-0": b"1", f"{topic}-in-b-partition-1": b"2"}
    for target, value in {f"{topic}-out": b"other", **expected}.items():
        client.create_producer(target).send(value)
    consumer = client.subscribe(re.compile(f"{topic}-in-.*"), "s", initial_position=EARLIEST)
    assert sources(receive(consumer, 3)) == expected
    assert_no_message(consumer)


def test_pattern_selects_non_persistent_topics(client: pulsar.Client, name: str, topic: str) -> None:
    producers = [client.create_producer(target) for target in (topic, non_persistent(name))]
    mode = pulsar.RegexSubscriptionMode.NonPersistentOnly
    consumer = client.subscribe(re.compile(f"public/default/{name}.*"), "s", regex_subscription_mode=mode)
    # A non-persistent topic drops messages that arrive before the consumer's permits.
    assert_no_message(consumer)
    for producer in producers:
        producer.send(b"x")
    assert sources(receive(consumer, 1)) == {non_persistent(name): b"x"}
    assert_no_message(consumer)
