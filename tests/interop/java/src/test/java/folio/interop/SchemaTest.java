package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.ByteBuffer;
import java.time.Instant;
import java.time.LocalDate;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.PulsarClientException.IncompatibleSchemaException;
import org.apache.pulsar.client.api.schema.GenericRecord;
import org.apache.pulsar.common.schema.KeyValue;
import org.apache.pulsar.common.schema.KeyValueEncodingType;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;

/** The schema registry: evolution, rejection and automatic schemas. */
class SchemaTest extends InteropCase {
    public enum Size { SMALL, LARGE }

    public static class Order {
        public String item = "tea";
        public Size size = Size.LARGE;
        public Map<String, List<Long>> prices = new HashMap<>();
        public Order previous;
    }

    public static class NotedOrder {
        public String item = "coffee";
        public Size size = Size.SMALL;
        public Map<String, List<Long>> prices = new HashMap<>();
        public NotedOrder previous;
        public String note = "hot";
        public LocalDate day;
    }

    public static class Refund {
        public long amount;
    }

    private <T> Consumer<T> subscribe(Schema<T> schema, String subscription) throws Exception {
        return client.newConsumer(schema).topic(topic).subscriptionName(subscription).subscribe();
    }

    private <T> Producer<T> create(Schema<T> schema) throws Exception {
        return client.newProducer(schema).topic(topic).create();
    }

    private static long version(Message<?> message) {
        return ByteBuffer.wrap(message.getSchemaVersion()).getLong();
    }

    @ParameterizedTest
    @ValueSource(ints = {0, 3})
    void consumersReadOlderAndNewerVersions(int partitions) throws Exception {
        if (partitions > 0) {
            createPartitions(partitions);
        }
        var older = subscribe(Schema.AVRO(Order.class), "older");
        var newer = subscribe(Schema.AVRO(NotedOrder.class), "newer");
        create(Schema.AVRO(Order.class)).send(new Order());
        assertEquals(0, version(receive(older)));
        NotedOrder upgraded = receive(newer).getValue();
        assertEquals("tea", upgraded.item);
        assertNull(upgraded.note);

        create(Schema.AVRO(NotedOrder.class)).send(new NotedOrder());
        var message = receive(older);
        assertEquals(1, version(message));
        assertEquals(Size.SMALL, message.getValue().size);
        assertEquals("hot", receive(newer).getValue().note);
    }

    @Test
    void incompatibleSchemasAreRefused() throws Exception {
        var producer = create(Schema.AVRO(Order.class));
        for (Schema<?> schema : List.of(Schema.AVRO(Refund.class), Schema.JSON(Order.class), Schema.INT32)) {
            assertThrows(IncompatibleSchemaException.class, () -> create(schema));
            assertThrows(IncompatibleSchemaException.class, () -> subscribe(schema, "sub"));
        }
        var refund = producer.newMessage(Schema.AVRO(Refund.class)).value(new Refund());
        assertThrows(IncompatibleSchemaException.class, refund::send);
    }

    @Test
    void autoConsumeDecodesEachVersion() throws Exception {
        var consumer = subscribe(Schema.AUTO_CONSUME(), "auto");
        // A consumer with an automatic schema does not keep another one from registering its own.
        subscribe(Schema.AVRO(Order.class), "typed");
        var producer = create(Schema.AVRO(Order.class));
        producer.send(new Order());
        producer.newMessage(Schema.AVRO(NotedOrder.class)).value(new NotedOrder()).send();
        List<GenericRecord> records = values(receive(consumer, 2));
        assertEquals("tea", records.get(0).getField("item"));
        assertEquals("hot", records.get(1).getField("note"));
    }

    @Test
    void autoConsumeDecodesPrimitives() throws Exception {
        var producer = create(Schema.INSTANT);
        var consumer = subscribe(Schema.AUTO_CONSUME(), "auto");
        producer.send(Instant.ofEpochSecond(7));
        assertEquals(Instant.ofEpochSecond(7), receive(consumer).getValue().getNativeObject());
    }

    @Test
    void autoProduceUsesTheTopicsSchema() throws Exception {
        var schema = Schema.JSON(Order.class);
        var consumer = subscribe(schema, "sub");
        var producer = create(Schema.AUTO_PRODUCE_BYTES());
        assertThrows(SchemaSerializationException.class, () -> producer.newMessage().value(new byte[] {'{'}).send());
        producer.send(schema.encode(new Order()));
        var message = receive(consumer);
        assertEquals(0, version(message));
        assertEquals("tea", message.getValue().item);
    }

    @ParameterizedTest
    @EnumSource(KeyValueEncodingType.class)
    void keyValueSchemasEvolve(KeyValueEncodingType encoding) throws Exception {
        create(Schema.KeyValue(Schema.STRING, Schema.AVRO(Order.class), encoding));
        var consumer = subscribe(Schema.AUTO_CONSUME(), "auto");
        create(Schema.KeyValue(Schema.STRING, Schema.AVRO(NotedOrder.class), encoding))
                .send(new KeyValue<>("key", new NotedOrder()));
        var message = receive(consumer);
        var pair = (KeyValue<?, ?>) message.getValue().getNativeObject();
        assertEquals(1, version(message));
        assertEquals("key", pair.getKey());
        assertEquals("hot", ((GenericRecord) pair.getValue()).getField("note"));
        var refunds = Schema.KeyValue(Schema.STRING, Schema.AVRO(Refund.class), encoding);
        assertThrows(IncompatibleSchemaException.class, () -> create(refunds));

        String body = Server.request("GET", topic.replace("persistent:/", "schemas") + "/schema", "").body();
        assertTrue(body.contains("{\\\"key\\\":\\\"\\\",\\\"value\\\":{\\\"type\\\":\\\"record\\\""), body);
    }
}
