package folio.interop;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.stream.Collectors;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.PulsarClientException.ConsumerAssignException;
import org.apache.pulsar.client.api.PulsarClientException.ConsumerBusyException;
import org.apache.pulsar.common.util.Murmur3_32Hash;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class KeySharedTest extends InteropCase {
    private record Delivery(String consumer, String key, String value) {}

    @ParameterizedTest(name = "batching={0}")
    @ValueSource(booleans = {false, true})
    void eachKeyGoesToOneConsumerInOrder(boolean batching) throws Exception {
        var deliveries = new ConcurrentLinkedQueue<Delivery>();
        for (String name : List.of("a", "b", "c")) {
            consumer(SubscriptionType.Key_Shared)
                    .consumerName(name)
                    .messageListener((consumer, message) -> {
                        deliveries.add(new Delivery(name, message.getKey(), message.getValue()));
                        consumer.acknowledgeAsync(message);
                    })
                    .subscribe();
        }
        var producer = (batching ? batchingProducer().batcherBuilder(BatcherBuilder.KEY_BASED) : producer()).create();
        for (String value : numbered(0, 5)) {
            for (int key = 0; key < 60; key++) {
                producer.newMessage().key("k" + key).value(value).sendAsync();
            }
        }
        producer.flush();

        eventually("every message is delivered", () -> deliveries.size() >= 300);
        assertEquals(3, deliveries.stream().map(Delivery::consumer).distinct().count());
        deliveries.stream().collect(Collectors.groupingBy(Delivery::key)).forEach((key, ofKey) -> {
            assertEquals(numbered(0, 5), ofKey.stream().map(Delivery::value).toList(), key);
            assertEquals(1, ofKey.stream().map(Delivery::consumer).distinct().count(), key);
        });
    }

    @ParameterizedTest(name = "orderingKey={0}")
    @ValueSource(booleans = {false, true})
    void stickyRangesSelectByMurmur3Hash(boolean orderingKey) throws Exception {
        var lower = sticky(0, 32767).subscribe();
        var upper = sticky(32768, 65535).subscribe();
        var producer = producer().create();
        List<String> lowerKeys = new ArrayList<>();
        List<String> upperKeys = new ArrayList<>();
        for (String key : numbered(0, 40)) {
            var message = producer.newMessage().value(key);
            (orderingKey ? message.key("ignored").orderingKey(key.getBytes()) : message.key(key)).send();
            int hash = Murmur3_32Hash.getInstance().makeHash(key.getBytes());
            (hash % 65536 < 32768 ? lowerKeys : upperKeys).add(key);
        }
        expect(lower, lowerKeys);
        expect(upper, upperKeys);
    }

    @Test
    void overlappingStickyRangeIsRefusedUntilItsOwnerLeaves() throws Exception {
        var owner = sticky(0, 1000).subscribe();
        assertThrows(ConsumerAssignException.class, () -> sticky(1000, 2000).subscribe());
        owner.close();
        expectOnly(sticky(0, 65535).subscribe(), List.of());
    }

    @Test
    void stickyAndAutoSplitConsumersCannotMix() throws Exception {
        sticky(0, 1000).subscribe();
        assertThrows(ConsumerBusyException.class, () -> consumer(SubscriptionType.Key_Shared).subscribe());
    }

    @Test
    void newConsumerWaitsForUnacknowledgedMessagesOfItsKeys() throws Exception {
        var first = consumer(SubscriptionType.Key_Shared).consumerName("a").subscribe();
        var producer = producer().create();
        var keys = numbered(0, 30);
        for (String key : keys) {
            producer.newMessage().key(key).value("old").send();
        }
        receive(first, keys.size());
        var second = consumer(SubscriptionType.Key_Shared).consumerName("b").subscribe();
        for (String key : keys) {
            producer.newMessage().key(key).value("new").send();
        }
        assertNull(second.receive(300, MILLISECONDS));

        first.close();
        Map<String, List<String>> byKey = new HashMap<>();
        for (int i = 0; i < 2 * keys.size(); i++) {
            var message = receive(second);
            second.acknowledge(message);
            byKey.computeIfAbsent(message.getKey(), key -> new ArrayList<>()).add(message.getValue());
        }
        keys.forEach(key -> assertEquals(List.of("old", "new"), byKey.get(key), key));
    }

    private ConsumerBuilder<String> sticky(int start, int end) {
        return consumer(SubscriptionType.Key_Shared)
                .keySharedPolicy(KeySharedPolicy.stickyHashRange().ranges(Range.of(start, end)));
    }
}
