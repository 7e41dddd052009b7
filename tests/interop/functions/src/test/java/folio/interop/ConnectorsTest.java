package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.pulsar.client.api.SubscriptionInitialPosition;
import org.apache.pulsar.client.api.schema.GenericRecord;
import org.apache.pulsar.common.io.SinkConfig;
import org.apache.pulsar.common.io.SourceConfig;
import org.apache.pulsar.common.schema.SchemaType;
import org.apache.pulsar.functions.LocalRunner;
import org.apache.pulsar.functions.api.Record;
import org.apache.pulsar.io.core.Sink;
import org.apache.pulsar.io.core.SinkContext;
import org.apache.pulsar.io.core.Source;
import org.apache.pulsar.io.core.SourceContext;
import org.junit.jupiter.api.Test;

/** Runs a source and a sink. Queues take the place of their external systems. */
class ConnectorsTest extends RunnerTestBase {
    private static final BlockingQueue<Order> UNREAD = new LinkedBlockingQueue<>();
    private static final BlockingQueue<Integer> CONFIRMED = new LinkedBlockingQueue<>();
    private static final BlockingQueue<String> WRITTEN = new LinkedBlockingQueue<>();

    public static class Order {
        public int id;
        public String item;
    }

    public static class OrderSource implements Source<Order> {
        @Override
        public void open(Map<String, Object> config, SourceContext context) {}

        @Override
        public Record<Order> read() throws InterruptedException {
            Order order = UNREAD.take();
            return new Record<>() {
                @Override
                public Order getValue() {
                    return order;
                }

                @Override
                public void ack() {
                    CONFIRMED.add(order.id);
                }
            };
        }

        @Override
        public void close() {}
    }

    /** Knows no class for its input, and so decodes it with the schema from the server. */
    public static class GenericSink implements Sink<GenericRecord> {
        @Override
        public void open(Map<String, Object> config, SinkContext context) {}

        @Override
        public void write(Record<GenericRecord> record) {
            WRITTEN.add(record.getValue().getField("id") + " " + record.getValue().getField("item"));
            record.ack();
        }

        @Override
        public void close() {}
    }

    @Test
    void avroSourceFeedsGenericSink() throws Exception {
        int count = 200;
        for (int id = 0; id < count; id++) {
            Order order = new Order();
            order.id = id;
            order.item = "item-" + id;
            UNREAD.add(order);
        }

        start(LocalRunner.builder().sourceConfig(SourceConfig.builder()
                .tenant("public")
                .namespace(namespace)
                .name("source")
                .className(OrderSource.class.getName())
                .topicName(topic("orders"))
                .schemaType("avro")
                .build()));
        await(() -> CONFIRMED.size() == count);
        assertEquals(SchemaType.AVRO, admin.schemas().getSchemaInfo(topic("orders")).getType());

        start(LocalRunner.builder().sinkConfig(SinkConfig.builder()
                .tenant("public")
                .namespace(namespace)
                .name(NAME)
                .className(GenericSink.class.getName())
                .inputs(List.of(topic("orders")))
                .sourceSubscriptionPosition(SubscriptionInitialPosition.Earliest)
                .retainOrdering(true)
                .build()));
        for (int id = 0; id < count; id++) {
            assertEquals(id + " item-" + id, WRITTEN.take());
        }
        awaitAcknowledged("orders");
    }
}
