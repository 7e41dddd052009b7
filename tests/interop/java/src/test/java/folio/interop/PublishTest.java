package folio.interop;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class PublishTest extends InteropCase {
    @ParameterizedTest(name = "batching={0}")
    @ValueSource(booleans = {false, true})
    void metadataReachesTheConsumer(boolean batching) throws Exception {
        var consumer = consumer().subscribe();
        var producer = (batching ? batchingProducer() : producer()).producerName("writer").create();
        long before = System.currentTimeMillis();
        var sent = producer.newMessage()
                .key("clé")
                .orderingKey(new byte[] {1, 2})
                .properties(Map.of("colour", "grün", "empty", ""))
                .eventTime(1_234_567)
                .value("full")
                .sendAsync();
        producer.newMessage().keyBytes(new byte[] {0, -1}).value("binary key").sendAsync();
        producer.newMessage().value(null).sendAsync();
        producer.newMessage().value("").sendAsync();
        producer.flush();

        var full = receive(consumer);
        assertEquals("full", full.getValue());
        assertEquals("clé", full.getKey());
        assertArrayEquals(new byte[] {1, 2}, full.getOrderingKey());
        assertEquals(Map.of("colour", "grün", "empty", ""), full.getProperties());
        assertEquals(1_234_567, full.getEventTime());
        assertEquals("writer", full.getProducerName());
        assertEquals(topic, full.getTopicName());
        assertEquals(0, full.getRedeliveryCount());
        assertEquals(position(await(sent)), position(full.getMessageId()));
        assertTrue(before <= full.getPublishTime() && full.getPublishTime() <= System.currentTimeMillis());
        assertArrayEquals(new byte[] {0, -1}, receive(consumer).getKeyBytes());
        assertNull(receive(consumer).getValue());
        assertEquals("", receive(consumer).getValue());
    }

    @Test
    void pipelinedSendsKeepTheirOrderThroughASmallReceiveQueue() throws Exception {
        var consumer = consumer().receiverQueueSize(10).subscribe();
        var ids = send(producer().create(), numbered(0, 1000));
        assertEquals(ids.stream().sorted().distinct().toList(), ids);
        expect(consumer, numbered(0, 1000));
    }

    @Test
    void zeroQueueConsumerIsSentOneMessagePerReceive() throws Exception {
        var first = consumer(SubscriptionType.Shared).receiverQueueSize(0).subscribe();
        var second = consumer(SubscriptionType.Shared).receiverQueueSize(0).subscribe();
        send(producer().create(), numbered(0, 3));
        assertEquals("m0", await(first.receiveAsync()).getValue());
        assertEquals("m1", await(first.receiveAsync()).getValue());
        assertEquals("m2", await(second.receiveAsync()).getValue());
    }

    @Test
    void generatedProducerNamesDiffer() throws Exception {
        assertNotEquals(producer().create().getProducerName(), producer().create().getProducerName());
    }

    @Test
    void shortTopicNameResolvesToPublicDefault() throws Exception {
        var consumer = consumer().subscribe();
        producer().topic(topic.substring(topic.lastIndexOf('/') + 1)).create().send("short");
        expect(consumer, List.of("short"));
    }

    @Test
    void nonPersistentTopicDeliversOnlyToConnectedConsumers() throws Exception {
        String name = "non-" + topic;
        var producer = producer().topic(name).create();
        producer.send("dropped");
        var consumer = client.newConsumer(Schema.STRING).topic(name).subscriptionName("sub").subscribe();
        // The server drops messages until the consumer's permits arrive.
        Message<String> first;
        do {
            producer.send("probe");
            first = consumer.receive(100, MILLISECONDS);
        } while (first == null);
        assertEquals("probe", first.getValue());

        for (String value : numbered(0, 10)) {
            producer.send(value);
        }
        List<String> received = new ArrayList<>();
        while (!received.contains("m9")) {
            var message = receive(consumer);
            consumer.acknowledge(message);
            received.add(message.getValue());
        }
        received.removeIf("probe"::equals);
        assertEquals(numbered(0, 10), received);
    }

    public static class Point {
        public int x;
        public String label;
    }

    @Test
    void jsonSchemaMessagesAreExchanged() throws Exception {
        var schema = Schema.JSON(Point.class);
        var consumer = client.newConsumer(schema).topic(topic).subscriptionName("sub").subscribe();
        var point = new Point();
        point.x = 7;
        point.label = "seven";
        client.newProducer(schema).topic(topic).create().send(point);

        Point received = receive(consumer).getValue();
        assertEquals(7, received.x);
        assertEquals("seven", received.label);
    }

    @Test
    void messageWithItsOwnSchemaIsDelivered() throws Exception {
        var producer = client.newProducer().topic(topic).create();
        // The client sends GET_OR_CREATE_SCHEMA before the first message with a new schema.
        producer.newMessage(Schema.STRING).value("typed").send();
        expect(consumer().subscribe(), List.of("typed"));
    }
}
