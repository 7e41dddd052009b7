"""The cost of slow topics, large cursors and takeovers, and the shedding of load."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pulsar
import pytest

from support.cluster.brokers import Broker, Cluster, request, run_cluster
from support.cluster.collection import subscribe
from support.cluster.proxy import run_proxy
from support.cluster.servers import Servers
from support.cluster.traffic import Stream, create_producer, publish
from support.cluster.waiting import PATIENCE_SECONDS, wait_for

DEDUPLICATION = "brokerDeduplicationEnabled=true"


def test_a_moved_topic_reports_its_last_message(servers: Servers) -> None:
    stream = Stream("slow", size=64)
    with run_cluster(servers, "short-read", 2, "storageFlushIntervalMillis=5") as cluster, cluster.client() as client:
        subscribe(cluster, stream)
        publish(client, {stream: 1}, rounds=90)
        for _ in range(10):
            cluster.move(stream.name, next(b for b in cluster.brokers if b is not cluster.owner(stream.name)))
            stream.verify(client)


def test_a_reader_skips_nothing_of_a_topic_that_another_broker_created_again(servers: Servers) -> None:
    with run_cluster(servers, "created-again", 2, "storageFlushIntervalMillis=5") as cluster:
        # Each broker takes its ledger IDs from its own block.
        sent = {}
        with cluster.client() as client:
            for broker in cluster.brokers:
                name = next(name for name in map(str, range(100)) if cluster.owner(name) is broker)
                sent[name] = client.create_producer(name).send(b"old")
        topic = max(sent, key=lambda name: sent[name].ledger_id())

        leaver = cluster.owner(topic)
        survivor = next(broker for broker in cluster.brokers if broker is not leaver)
        cluster.admin("DELETE", f"{topic}?force=true")
        leaver.stop()

        with cluster.client(survivor) as client:
            client.create_producer(topic).send(b"new")
            assert client.create_reader(topic, sent[topic]).read_next(10_000).data() == b"new"


def test_a_slow_topic_is_replayed_with_few_requests(servers: Servers) -> None:
    streams = [Stream(f"slow-{index}", size=100) for index in range(20)]
    with run_proxy(servers.s3_url, 0) as proxy:
        settings = (f"s3Endpoint={proxy.url}", "storageFlushIntervalMillis=10")
        with run_cluster(servers, "replay", 1, *settings) as cluster:
            [broker] = cluster.brokers
            subscribe(cluster, *streams)
            with cluster.client() as client:
                publish(client, dict.fromkeys(streams, 1), rounds=600)
            broker.kill()
            broker.start("storageCollectIntervalSeconds=5")
            wait_for(lambda: not any("/data/" in name for name in servers.objects(cluster.prefix)), "the rewrite", 1)
            broker.stop()
            broker.start()
            began = time.monotonic()
            with cluster.client() as client:
                streams[7].verify(client)
            print(f"\nReplaying 600 messages took {proxy.count('GET', began)} GETs.")
            assert proxy.count("GET", began) <= 20


def test_recovering_topics_share_their_requests(servers: Servers) -> None:
    streams = [Stream(f"slow-{index}", size=100) for index in range(20)]
    with (
        run_proxy(servers.s3_url, 0.02) as proxy,
        run_cluster(servers, "takeover", 2, f"s3Endpoint={proxy.url}", DEDUPLICATION) as cluster,
    ):
        first, second = cluster.brokers
        second.stop()
        subscribe(cluster, *streams)
        with cluster.client() as client:
            publish(client, dict.fromkeys(streams, 1), rounds=160)
        first.kill()
        began = time.monotonic()
        second.start()
        with cluster.client() as client:
            with ThreadPoolExecutor(len(streams)) as pool:
                list(pool.map(lambda stream: publish(client, {stream: 1}, rounds=1, name="after"), streams))
            seconds, gets = time.monotonic() - began, proxy.count("GET", began) / len(streams)
            print(f"\nThe takeover took {seconds:.1f} s and {gets:.1f} GETs a topic.")
            assert gets <= 10
            for stream in streams:
                stream.verify(client)


def test_an_unanswered_upload_is_sent_again(servers: Servers) -> None:
    stream = Stream("steady")
    with (
        run_proxy(servers.s3_url, 0) as proxy,
        run_cluster(servers, "hedge", 1, f"s3Endpoint={proxy.url}") as cluster,
        cluster.client() as client,
    ):
        publish(client, {stream: 1}, rounds=3)
        proxy.to_ignore.append(rb"PUT \S+/data/")
        began = time.monotonic()
        publish(client, {stream: 1}, rounds=1, name="stalled")
        print(f"\nThe receipt took {time.monotonic() - began:.1f} s.")
        assert not proxy.to_ignore
        stream.verify(client)


def test_writes_of_a_large_cursor_follow_its_changes(servers: Servers) -> None:
    batches, seconds = 40_000, 30
    with run_cluster(servers, "cursor", 1) as cluster, cluster.client() as client:

        def subscribe_to_batches() -> pulsar.Consumer:
            shared = pulsar.ConsumerType.Shared
            consumer: pulsar.Consumer = client.subscribe("batches", "all", shared, batch_index_ack_enabled=True)
            return consumer

        def receive() -> pulsar.Message:
            message: pulsar.Message = consumer.receive(PATIENCE_SECONDS * 1000)
            return message

        unlimited = f"{cluster.brokers[0].http_url}/admin/v2/namespaces/public/default/maxUnackedMessagesPerConsumer"
        assert request("POST", unlimited, 0) == (204, "")
        consumer = subscribe_to_batches()
        producer = client.create_producer(
            "batches",
            batching_enabled=True,
            batching_max_messages=2,
            batching_max_publish_delay_ms=60_000,
            max_pending_messages=2 * batches,
        )
        for number in range(2 * batches):
            producer.send_async(str(number).encode(), lambda *_: None)
        producer.flush()
        kept = []
        for _ in range(batches):
            consumer.acknowledge(receive())
            kept.append(receive())
        time.sleep(10)
        before = servers.etcd_counter("etcd_debugging_mvcc_total_put_size_in_bytes")
        for _ in range(2 * seconds):
            consumer.acknowledge(kept.pop(len(kept) // 2))
            time.sleep(0.5)
        written = servers.etcd_counter("etcd_debugging_mvcc_total_put_size_in_bytes") - before
        print(f"\nTwo acknowledgements a second wrote {written / seconds:,.0f} bytes a second to etcd.")
        assert written < 1 << 20
        consumer.close()
        cluster.admin("PUT", "batches/unload")
        consumer = subscribe_to_batches()
        assert [receive().data() for _ in kept] == [message.data() for message in kept]


def loaded_topics(broker: Broker) -> int:
    status, text = request("GET", f"{broker.http_url}/metrics")
    assert status == 200
    return sum(line.startswith("pulsar_producers_count{") and line.endswith(" 1") for line in text.splitlines())


# Behind a load balancer, a client does not try the dead broker. With a list, each such attempt doubles a backoff.
@pytest.mark.parametrize("first_listed", [0, 1], ids=["all-listed", "survivors-listed"])
def test_thousands_of_topics_are_taken_over(servers: Servers, first_listed: int) -> None:
    count, prefix = 5_000, f"thousands-{first_listed}"
    with run_cluster(servers, prefix, 3) as cluster, cluster.client(*cluster.brokers[first_listed:]) as client:
        streams = [Stream(f"topic-{index}", size=64) for index in range(count)]
        with ThreadPoolExecutor(64) as pool:
            producers = list(pool.map(lambda stream: create_producer(client, stream.name, "main"), streams))
            # Each topic also has a cursor to recover.
            list(pool.map(lambda stream: client.subscribe(stream.name, "all").close(), streams))

        def send_to_all() -> None:
            for stream, producer in zip(streams, producers, strict=True):
                stream.send(producer, "main")
            for stream in streams:
                stream.drain()

        send_to_all()
        victim, moved = cluster.brokers[0], loaded_topics(cluster.brokers[0])
        assert moved > count / 4
        proposals = servers.etcd_counter("etcd_server_proposals_committed_total")
        victim.kill()
        began = time.monotonic()
        send_to_all()
        seconds = time.monotonic() - began
        writes = (servers.etcd_counter("etcd_server_proposals_committed_total") - proposals) / moved
        print(f"\nAll {moved:,} topics of the killed broker had receipts after {seconds:.1f} s.", end=" ")
        print(f"etcd committed {writes:.1f} writes a topic.")
        assert writes < 4
        for stream in streams[::100]:
            stream.verify(client)


def owners(cluster: Cluster, streams: list[Stream]) -> list[Broker]:
    return [cluster.owner(stream.name) for stream in streams]


def test_busy_topics_spread_out_and_then_stay(servers: Servers) -> None:
    with run_cluster(servers, "shed", 3, DEDUPLICATION) as cluster, cluster.client() as client:
        candidates = (Stream(f"busy-{index}", size=64) for index in range(1_000))
        on_first = (stream for stream in candidates if cluster.owner(stream.name) is cluster.brokers[0])
        streams = [next(on_first) for _ in range(6)]
        producers = [create_producer(client, stream.name, "main") for stream in streams]
        began, history = time.monotonic(), [owners(cluster, streams)]
        while time.monotonic() < began + 120:
            for stream, producer in zip(streams, producers, strict=True):
                for _ in range(100):
                    stream.send(producer, "main")
            time.sleep(0.5)
            if (now := owners(cluster, streams)) != history[-1]:
                history.append(now)
                print(f"\nAfter {time.monotonic() - began:.0f} s: {[broker.name for broker in now]}", end="")
        assert Counter(history[-1]) == dict.fromkeys(cluster.brokers, 2)
        assert all(len(set(of_topic)) <= 2 for of_topic in zip(*history, strict=True))
        assert len(history) <= 5, "a topic moved twice"
        for stream in streams:
            stream.drain()
            stream.verify(client)


def test_admin_requests_create_topics_and_subscriptions_as_cheaply_as_clients(servers: Servers) -> None:
    count = 320
    with run_cluster(servers, "creation", 3) as cluster, cluster.client() as client:

        def through_client(name: str) -> None:
            client.subscribe(name, "all").close()

        def through_admin(name: str) -> None:
            cluster.admin("PUT", name)
            cluster.admin("PUT", f"{name}/subscription/all")

        commits = []
        for create in (through_client, through_admin):
            before = servers.etcd_counter("etcd_server_proposals_committed_total")
            began = time.monotonic()
            with ThreadPoolExecutor(32) as pool:
                list(pool.map(create, [f"{create.__name__}-{number}" for number in range(count)]))
            seconds = time.monotonic() - began
            commits.append((servers.etcd_counter("etcd_server_proposals_committed_total") - before) / count)
            print(f"\n{create.__name__}: {commits[-1]:.1f} commits for each topic, {seconds:.1f} s in total")

    # The counts vary with how many writes happen to share a request.
    assert commits[1] <= 1.5 * commits[0]
