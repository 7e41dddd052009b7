"""The WebSocket producer, consumer and reader, with the library that Pulsar's documentation uses."""

import json
import time
from datetime import datetime
from typing import Any

import pulsar
import pytest

from support import messages
from support.admin import Admin, topic_path
from support.messages import EARLIEST, batching_producer, numbered, wait_until
from support.websockets import encode, open_path, payloads, session, status


def subscription(admin: Admin, topic: str, route: str = "stats") -> Any:
    stats: Any = admin.get(topic_path(topic, route))
    return stats["subscriptions"].get("sub")


def wait_for_empty_backlog(admin: Admin, topic: str, route: str = "stats") -> None:
    wait_until(lambda: subscription(admin, topic, route)["msgBacklog"] == 0, "the backlog is empty")


@pytest.mark.parametrize("domain", ["persistent", "non-persistent"])
def test_a_message_arrives_with_its_fields(admin: Admin, name: str, domain: str) -> None:
    topic = f"{domain}://public/default/{name}"
    with session(admin, "consumer", topic) as consumer, session(admin, "producer", topic) as producer:
        fields = {"payload": encode(b"\xff\x00"), "key": "é", "properties": {"a": "b"}}
        result = producer.request(**fields, context=7, eventTime="2020-01-02T03:04:05.120+01:00", unknown=1)
        message_id = result.pop("messageId")
        assert result == {"result": "ok", "context": "7", "errorCode": 0, "schemaVersion": 0}
        message = consumer.receive()
        assert abs(datetime.fromisoformat(message.pop("publishTime")).timestamp() - time.time()) < 60
        assert datetime.fromisoformat(message.pop("eventTime")) == datetime.fromisoformat("2020-01-02T02:04:05.12Z")
        assert message == {**fields, "messageId": message_id, "redeliveryCount": 0}


def test_a_malformed_message_gets_an_error_and_the_producer_continues(admin: Admin, topic: str) -> None:
    with session(admin, "producer", topic) as producer:
        producer.socket.send("not JSON")
        assert producer.receive()["result"] == "send-error:3"
        for fields in ({"payload": "!"}, {}, {"payload": "", "eventTime": "soon"}):
            result = producer.request(**fields, context="c")
            assert (result["result"], result["context"], "errorMsg" in result) == ("send-error:7", "c", True)
        assert producer.request(payload="aGk")["result"] == "ok"


def test_handshakes_are_refused_with_a_status(admin: Admin, topic: str) -> None:
    invalid: list[tuple[str, dict[str, object]]] = [
        ("consumer", {"subscriptionType": "x"}),
        ("consumer", {"receiverQueueSize": "x"}),
        ("consumer", {"ackTimeoutMillis": 5}),
        ("consumer", {"deadLetterTopic": "x"}),
        ("reader", {"messageId": "x"}),
        ("producer", {"compressionType": "x"}),
        ("producer", {"hashingScheme": "x"}),
    ]
    for kind, query in invalid:
        assert status(admin, kind, topic, **query) == 400, query
    with session(admin, "consumer", topic), session(admin, "producer", topic, producerName="p"):
        assert (status(admin, "consumer", topic), status(admin, "producer", topic, producerName="p")) == (409, 409)


def test_unacknowledged_messages_limit_delivery_and_are_redelivered(admin: Admin, topic: str) -> None:
    with session(admin, "consumer", topic, receiverQueueSize=3) as consumer:
        with session(admin, "producer", topic) as producer:
            producer.publish(numbered(6))
        first = consumer.take(3, ack=False)
        consumer.assert_quiet()
        consumer.send(messageId=first[0]["messageId"])
        assert payloads(first + consumer.take(1, ack=False)) == numbered(4)
        consumer.assert_quiet()
    wait_until(lambda: not subscription(admin, topic)["consumers"], "the consumer has left")
    with session(admin, "consumer", topic) as consumer:
        assert payloads(consumer.take(5)) == numbered(6)[1:]
        wait_for_empty_backlog(admin, topic)


def test_pull_mode_delivers_only_what_is_permitted(admin: Admin, topic: str) -> None:
    with session(admin, "consumer", topic, pullMode="true") as consumer, session(admin, "producer", topic) as producer:
        producer.publish(numbered(5))
        consumer.assert_quiet()
        consumer.send(type="permit", permitMessages=2)
        assert payloads(consumer.take(2)) == numbered(2)
        consumer.assert_quiet()
        consumer.send(type="permit", permitMessages=10)
        assert payloads(consumer.take(3)) == numbered(5)[2:]
        wait_for_empty_backlog(admin, topic)


@pytest.mark.parametrize("kind", ["Exclusive", "Shared"])
@pytest.mark.parametrize("cause", ["negativeAckRedeliveryDelay", "ackTimeoutMillis"])
def test_a_message_is_redelivered(admin: Admin, topic: str, kind: str, cause: str) -> None:
    query = {cause: 1000 if cause == "ackTimeoutMillis" else 100}
    with session(admin, "consumer", topic, subscriptionType=kind, **query) as consumer:
        with session(admin, "producer", topic) as producer:
            producer.publish(numbered(2))
        consumer.take(1)
        rejected = consumer.receive()
        if cause != "ackTimeoutMillis":
            consumer.send(type="negativeAcknowledge", messageId=rejected["messageId"])
        [again] = consumer.take(1)
        assert (again["messageId"], again["redeliveryCount"]) == (rejected["messageId"], int(kind == "Shared"))
        wait_for_empty_backlog(admin, topic)


def test_a_rejected_message_becomes_a_dead_letter(admin: Admin, topic: str) -> None:
    query = {"subscriptionType": "Shared", "maxRedeliverCount": 1, "negativeAckRedeliveryDelay": 100}
    with (
        session(admin, "consumer", f"{topic}-sub-DLQ") as dead,
        session(admin, "consumer", topic, **query) as consumer,
        session(admin, "producer", topic) as producer,
    ):
        producer.publish([b"poison"], key="k", properties={"a": "b"})
        for count in range(2):
            message = consumer.receive()
            assert message["redeliveryCount"] == count
            consumer.send(type="negativeAcknowledge", messageId=message["messageId"])
        letter = dead.receive()
        assert (payloads([letter]), letter["key"]) == ([b"poison"], "k")
        assert letter["properties"].pop("ORIGIN_MESSAGE_ID").endswith(":0:-1")
        assert letter["properties"].items() >= {"a": "b", "REAL_TOPIC": topic, "REAL_SUBSCRIPTION": "sub"}.items()
        wait_for_empty_backlog(admin, topic)
        consumer.assert_quiet()


@pytest.mark.parametrize("codec", ["NONE", "LZ4", "ZLib", "ZSTD", "SNAPPY"])
def test_a_batch_is_split_and_acknowledged_by_message(
    admin: Admin, client: pulsar.Client, topic: str, codec: str
) -> None:
    with session(admin, "consumer", topic) as consumer:
        producer = batching_producer(client, topic, 70, compression_type=getattr(pulsar.CompressionType, codec))
        messages.send(producer, numbered(70), keys=[str(index) for index in range(70)])
        received = consumer.take(69) + consumer.take(1, ack=False)
        assert (payloads(received), received[69]["key"]) == (numbered(70), "69")
        consumer.assert_quiet()
    wait_until(lambda: not subscription(admin, topic)["consumers"], "the consumer has left")
    with session(admin, "consumer", topic) as consumer:
        assert payloads(consumer.take(1)) == numbered(70)[69:]
        wait_for_empty_backlog(admin, topic)


def test_chunks_are_joined(admin: Admin, client: pulsar.Client, topic: str) -> None:
    large = bytes(range(256)) * (24 << 10)
    with session(admin, "consumer", topic, receiverQueueSize=1) as consumer:
        producer = client.create_producer(topic, chunking_enabled=True)
        producer.send(large)
        producer.send(b"small")
        assert payloads(consumer.take(2)) == [large, b"small"]
        wait_for_empty_backlog(admin, topic)


def test_a_reader_starts_after_a_message(admin: Admin, client: pulsar.Client, topic: str) -> None:
    with session(admin, "consumer", topic), session(admin, "producer", topic) as producer:
        messages.send(batching_producer(client, topic, 3), numbered(3))
        producer.publish(numbered(5)[3:])
        with session(admin, "reader", topic, messageId="earliest", receiverQueueSize=2) as reader:
            read = reader.take(2, ack=False)
            reader.assert_quiet()
            reader.send(messageId=read[0]["messageId"])
            read += reader.take(3)
        assert payloads(read) == numbered(5)
        for index in range(4):
            with session(admin, "reader", topic, messageId=read[index]["messageId"]) as reader:
                assert payloads(reader.take(4 - index)) == numbered(5)[index + 1 :]
        with session(admin, "reader", topic) as reader:
            producer.publish([b"new"])
            assert payloads(reader.take(1)) == [b"new"]


@pytest.mark.parametrize("kind", ["consumer", "reader"])
def test_the_end_of_a_terminated_topic_is_reported(admin: Admin, topic: str, kind: str) -> None:
    with session(admin, kind, topic) as consumer, session(admin, "producer", topic) as producer:
        producer.publish([b"last"])
        consumer.take(1)
        assert consumer.request(type="isEndOfTopic") == {"endOfTopic": False}
        assert admin.request("POST", topic_path(topic, "terminate")).status == 200
        wait_until(lambda: consumer.request(type="isEndOfTopic")["endOfTopic"], "the end is reported")
        assert producer.request(payload="")["result"] == "send-error:8"


def test_unsubscribing_deletes_the_subscription(admin: Admin, topic: str) -> None:
    with session(admin, "consumer", topic, consumerName="c", subscriptionType="Key_Shared") as consumer:
        found = subscription(admin, topic)
        assert (found["type"], found["consumers"][0]["consumerName"]) == ("Key_Shared", "c")
        consumer.send(type="unsubscribe")
        wait_until(lambda: subscription(admin, topic) is None, "the subscription is deleted")


@pytest.mark.parametrize(("scheme", "expected"), [("JavaStringHash", [1, 2, 0, 1]), ("Murmur3_32Hash", [2, 0, 0, 1])])
def test_keys_choose_the_partition(
    admin: Admin, client: pulsar.Client, topic: str, scheme: str, expected: list[int]
) -> None:
    admin.create_partitions(topic, 3)
    native = client.subscribe(topic, "native", initial_position=EARLIEST)
    with session(admin, "consumer", topic) as consumer:
        with session(admin, "producer", topic, hashingScheme=scheme) as producer:
            ids = [producer.publish([key.encode()], key=key)[0] for key in "abcd"]
        assert sorted(message["messageId"] for message in consumer.take(4)) == sorted(ids)
        wait_for_empty_backlog(admin, topic, "partitioned-stats")
    received = sorted(messages.receive(native, 4), key=lambda message: message.data())
    assert [message.message_id().partition() for message in received] == expected


@pytest.mark.parametrize(("mode", "used"), [("SinglePartition", 1), ("RoundRobinPartition", 3)])
def test_the_routing_mode_spreads_messages_without_keys(
    admin: Admin, client: pulsar.Client, topic: str, mode: str, used: int
) -> None:
    admin.create_partitions(topic, 3)
    native = client.subscribe(topic, "native")
    with session(admin, "producer", topic, messageRoutingMode=mode) as producer:
        producer.publish(numbered(6))
    assert len({message.topic_name() for message in messages.receive(native, 6)}) == used
    with session(admin, "reader", topic, messageId="earliest") as reader:
        assert sorted(payloads(reader.take(6))) == numbered(6)


@pytest.mark.parametrize("by_pattern", [False, True])
def test_one_consumer_reads_several_topics(admin: Admin, topic: str, by_pattern: bool) -> None:
    topics = [f"{topic}-a", f"{topic}-b"]
    for each in topics:
        admin.change("PUT", topic_path(each, "subscription/sub"))
    query = {"topicsPattern": f"{topic}-.*"} if by_pattern else {"topics": ",".join(topics)}
    with open_path(admin, "v3/consumer/sub", query) as consumer:
        for each in topics:
            with session(admin, "producer", each) as producer:
                producer.publish([each.encode()])
        assert sorted(payloads(consumer.take(2))) == [each.encode() for each in topics]
        for each in topics:
            wait_for_empty_backlog(admin, each)


def test_sessions_survive_an_unload_and_a_reset(admin: Admin, topic: str) -> None:
    admin.change("PUT", topic_path(topic, "subscription/retains"))
    with session(admin, "consumer", topic) as consumer, session(admin, "producer", topic) as producer:
        admin.change("PUT", topic_path(topic, "unload"))
        producer.publish(numbered(3))
        assert payloads(consumer.take(3)) == numbered(3)
        wait_for_empty_backlog(admin, topic)
        admin.change("POST", topic_path(topic, "subscription/sub/resetcursor/0"))
        assert payloads(consumer.take(3)) == numbered(3)


def test_a_delayed_message_waits(admin: Admin, topic: str) -> None:
    with session(admin, "consumer", topic, subscriptionType="Shared") as consumer:
        with session(admin, "producer", topic) as producer:
            producer.publish([b"later"], deliverAfterMs=2500)
            producer.publish([b"now"])
        assert payloads(consumer.take(2)) == [b"now", b"later"]


def test_a_named_producer_is_deduplicated(admin: Admin, topic: str) -> None:
    admin.change("PUT", topic_path(topic, "subscription/sub"))
    admin.change("POST", topic_path(topic, "deduplicationEnabled"), "true")
    wait_until(lambda: admin.get(topic_path(topic, "deduplicationEnabled")), "deduplication is enabled")
    admin.change("PUT", topic_path(topic, "unload"))
    with session(admin, "consumer", topic) as consumer:
        for count in (2, 3):
            wait_until(lambda: status(admin, "producer", topic, producerName="p") == 101, "the name is free")
            time.sleep(0.1)
            with session(admin, "producer", topic, producerName="p", initialSequenceId=10) as producer:
                for value in numbered(count):
                    producer.publish([value])
        assert payloads(consumer.take(3)) == numbered(3)


def test_a_message_that_its_client_has_encrypted_passes_through(admin: Admin, topic: str) -> None:
    keys = {"k": {"keyValue": "AQI=", "metadata": {"a": "b"}}}
    with (
        session(admin, "consumer", topic, cryptoFailureAction="CONSUME") as consumer,
        session(admin, "producer", topic, encryptionKeys=encode(json.dumps(keys).encode())) as producer,
    ):
        sizes = {"compressionType": "LZ4", "uncompressedMessageSize": 7}
        producer.publish([b"secret"], encryptionParam="AwQ=", **sizes)
        [message] = consumer.take(1)
        assert payloads([message]) == [b"secret"]
        context = {"keys": keys, "param": "AwQ=", "batchSize": None, "encrypted": True, **sizes}
        assert message["encryptionContext"] == context
