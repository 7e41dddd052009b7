package folio.interop;

import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.PulsarClientException.ConsumerBusyException;
import org.apache.pulsar.client.api.PulsarClientException.NotAllowedException;
import org.apache.pulsar.common.util.Murmur3_32Hash;
import org.junit.jupiter.api.Test;

class SubscriptionTest extends InteropCase {
    @Test
    void initialPositionAppliesOnlyToNewSubscriptions() throws Exception {
        consumer().subscribe().close();
        var producer = producer().create();
        producer.send("old");
        var latest = consumer().subscriptionInitialPosition(SubscriptionInitialPosition.Latest);
        var existing = latest.clone().subscribe();
        var created = latest.subscriptionName("new").subscribe();
        producer.send("new");
        expect(existing, List.of("old", "new"));
        expect(created, List.of("new"));
    }

    @Test
    void exclusiveSubscriptionRefusesASecondConsumer() throws Exception {
        var first = consumer().subscribe();
        assertThrows(ConsumerBusyException.class, () -> consumer().subscribe());
        first.close();
        expectOnly(consumer().subscribe(), List.of());
    }

    @Test
    void typeChangesOnlyWhileNoConsumerIsConnected() throws Exception {
        var shared = consumer(SubscriptionType.Shared).subscribe();
        assertThrows(ConsumerBusyException.class, () -> consumer(SubscriptionType.Failover).subscribe());
        shared.close();
        expectOnly(consumer(SubscriptionType.Failover).subscribe(), List.of());
    }

    @Test
    void sharedConsumerTakesOverUnacknowledgedMessages() throws Exception {
        var first = consumer(SubscriptionType.Shared).subscribe();
        send(producer().create(), numbered(0, 4));
        first.acknowledge(expect(first, numbered(0, 4)).get(1));
        var second = consumer(SubscriptionType.Shared).subscribe();
        first.close();
        expect(second, List.of("m0", "m2", "m3"));
    }

    @Test
    void sharedSubscriptionPrefersTheLowerPriorityLevel() throws Exception {
        var low = consumer(SubscriptionType.Shared).priorityLevel(1).subscribe();
        var high = consumer(SubscriptionType.Shared).priorityLevel(0).subscribe();
        // A round trip on the shared connection ensures that the server has both consumers' permits.
        high.getLastMessageIds();
        send(producer().create(), numbered(0, 10));
        high.acknowledge(expect(high, numbered(0, 10)).stream().map(Message::getMessageId).toList());
        high.close();
        expectOnly(low, List.of());
    }

    @Test
    void failoverStandbyIsNotifiedAndTakesOver() throws Exception {
        var eventsOfA = new ActiveStates();
        var eventsOfB = new ActiveStates();
        var a = failover("a", eventsOfA).subscribe();
        var b = failover("b", eventsOfB).subscribe();
        boolean aIsActive = ringOwner(List.of("a", "b")).equals("a");
        eventually("a is notified", () -> eventsOfA.active.equals(Map.of(-1, aIsActive)));
        eventually("b is notified", () -> eventsOfB.active.equals(Map.of(-1, !aIsActive)));
        var active = aIsActive ? a : b;

        send(producer().create(), numbered(0, 5));
        active.acknowledgeCumulative(expect(active, numbered(0, 5)).get(1));
        active.close();
        eventually("the standby is active", () -> (aIsActive ? eventsOfB : eventsOfA).active.get(-1));
        expectOnly(aIsActive ? b : a, numbered(2, 5));
    }

    @Test
    void failoverOnANonPartitionedTopicSelectsByHashRing() throws Exception {
        var names = List.of("a", "b", "c", "d", "e", "f", "g", "h");
        Map<String, Consumer<String>> consumers = new HashMap<>();
        for (String name : names) {
            consumers.put(name, consumer(SubscriptionType.Failover).consumerName(name).subscribe());
        }
        expectOnly(consumers.get(ringOwner(names)), List.of());
    }

    @Test
    void failoverSpreadsPartitionsOverConsumersInNameOrder() throws Exception {
        createPartitions(2);
        var eventsOfB = new ActiveStates();
        var eventsOfA = new ActiveStates();
        var b = failover("b", eventsOfB).subscribe();
        var a = failover("a", eventsOfA).subscribe();
        eventually("a has partition 0", () -> eventsOfA.active.equals(Map.of(0, true, 1, false)));
        eventually("b has partition 1", () -> eventsOfB.active.equals(Map.of(0, false, 1, true)));

        producer().topic(partition(0)).create().send("zero");
        producer().topic(partition(1)).create().send("one");
        expect(a, List.of("zero"));
        expect(b, List.of("one"));
    }

    @Test
    void nonDurableSubscriptionForgetsItsAcknowledgements() throws Exception {
        consumer().subscriptionName("retain").subscribe().close();
        send(producer().create(), numbered(0, 3));
        var builder = consumer().subscriptionMode(SubscriptionMode.NonDurable);
        var first = builder.subscribe();
        first.acknowledgeCumulative(expect(first, numbered(0, 3)).get(1));
        first.close();
        expectOnly(builder.subscribe(), numbered(0, 3));
    }

    @Test
    void nonDurableSubscriptionIsSharedByName() throws Exception {
        var builder = consumer().subscriptionMode(SubscriptionMode.NonDurable);
        builder.subscribe();
        assertThrows(ConsumerBusyException.class, builder::subscribe);
    }

    @Test
    void nonDurableSubscriptionCannotReuseADurableName() throws Exception {
        consumer().subscribe().close();
        assertThrows(
                NotAllowedException.class,
                () -> consumer().subscriptionMode(SubscriptionMode.NonDurable).subscribe());
    }

    @Test
    void unsubscribeDiscardsTheBacklog() throws Exception {
        var consumer = consumer().subscribe();
        producer().create().send("discarded");
        consumer.unsubscribe();
        expectOnly(consumer().subscriptionInitialPosition(SubscriptionInitialPosition.Latest).subscribe(), List.of());
    }

    @Test
    void unsubscribeIsRefusedWhileAnotherConsumerIsConnected() throws Exception {
        var first = consumer(SubscriptionType.Shared).subscribe();
        var second = consumer(SubscriptionType.Shared).subscribe();
        producer().create().send("retained");
        assertThrows(PulsarClientException.BrokerMetadataException.class, first::unsubscribe);
        first.close();
        expectOnly(second, List.of("retained"));
    }

    @Test
    void forcedUnsubscribeDisconnectsTheOtherConsumers() throws Exception {
        consumer().subscriptionName("retain").subscribe().close();
        var other = consumer(SubscriptionType.Shared).isAckReceiptEnabled(true).subscribe();
        producer().create().send("m0");
        other.acknowledge(receive(other));

        consumer(SubscriptionType.Shared).subscribe().unsubscribe(true);
        // The other consumer reconnects, which creates the subscription again at the earliest message.
        expect(other, List.of("m0"));
    }

    /** Returns the consumer that owns the topic name's hash on a ring with 100 points per consumer. */
    private String ringOwner(List<String> names) {
        var murmur = Murmur3_32Hash.getInstance();
        var ring = new TreeMap<Integer, String>();
        for (String name : names) {
            for (int point = 0; point < 100; point++) {
                ring.put(murmur.makeHash((name + point).getBytes()), name);
            }
        }
        var owner = ring.ceilingEntry(murmur.makeHash(topic.getBytes()));
        return (owner != null ? owner : ring.firstEntry()).getValue();
    }

    private ConsumerBuilder<String> failover(String name, ActiveStates events) {
        return consumer(SubscriptionType.Failover).consumerName(name).consumerEventListener(events);
    }

    /** Records whether a consumer is active, by partition index (-1 for a non-partitioned topic). */
    @SuppressWarnings("serial")
    private static final class ActiveStates implements ConsumerEventListener {
        final Map<Integer, Boolean> active = new ConcurrentHashMap<>();

        @Override
        public void becameActive(Consumer<?> consumer, int partition) {
            active.put(partition, true);
        }

        @Override
        public void becameInactive(Consumer<?> consumer, int partition) {
            active.put(partition, false);
        }
    }
}
