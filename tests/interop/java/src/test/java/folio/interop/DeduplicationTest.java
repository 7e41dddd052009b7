package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class DeduplicationTest extends InteropCase {
    private static final String ROUTE = "deduplicationEnabled";

    private Consumer<String> consumer;

    @BeforeEach
    void enableDeduplication() throws Exception {
        consumer = consumer().isAckReceiptEnabled(true).subscribe();
        Server.update("POST", topic, ROUTE, "true");
        eventually("the policy is stored", () -> Server.topicRequest("GET", topic, ROUTE, "").body().equals("true"));
        awaitDeduplication(true);
    }

    @Test
    void repeatedSequenceIdIsAcknowledgedButNotStored() throws Exception {
        var producer = producer().producerName("writer").create();
        producer.newMessage().sequenceId(10).value("first").send();
        assertEquals("-1:-1:-1", position(producer.newMessage().sequenceId(10).value("repeated").send()));
        assertEquals("-1:-1:-1", position(producer.newMessage().sequenceId(5).value("lower").send()));
        producer.newMessage().sequenceId(11).value("second").send();
        producer().producerName("other").create().newMessage().sequenceId(10).value("other").send();
        expectOnly(consumer, List.of("first", "second", "other"));
    }

    @ParameterizedTest(name = "batching={0}")
    @ValueSource(booleans = {false, true})
    void reconnectedProducerResumesAfterItsLastSequenceId(boolean batching) throws Exception {
        var builder = (batching ? batchingProducer() : producer()).producerName("writer");
        var first = builder.create();
        assertEquals(-1, first.getLastSequenceId());
        for (int i = 0; i < 3; i++) {
            first.newMessage().sequenceId(10 * (i + 1)).value("m" + i).sendAsync();
        }
        first.flush();
        eventually("the last receipt is recorded", () -> first.getLastSequenceId() == 30);
        first.close();

        var second = builder.create();
        assertEquals(30, second.getLastSequenceId());
        send(second, List.of("m3"));
        assertEquals(31, expect(consumer, numbered(0, 4)).get(3).getSequenceId());
    }

    @Test
    void chunksThatShareASequenceIdAreNotDuplicates() throws Exception {
        var producer = producer().producerName("writer").enableChunking(true).chunkMaxMessageSize(1000).create();
        var values = List.of("a".repeat(5000), "b".repeat(5000));
        send(producer, values);
        expectOnly(consumer, values);
    }

    @Test
    void removingThePolicyStoresRepeatedSequenceIds() throws Exception {
        Server.update("DELETE", topic, ROUTE, "");
        eventually("the policy is removed", () -> Server.topicRequest("GET", topic, ROUTE, "").body().isEmpty());
        awaitDeduplication(false);
        var producer = producer().create();
        producer.newMessage().sequenceId(1).value("first").send();
        producer.newMessage().sequenceId(1).value("repeated").send();
        expectOnly(consumer, List.of("first", "repeated"));
    }

    /** Repeats a sequence id until the policy takes effect, which Pulsar does after it has answered. */
    private void awaitDeduplication(boolean enabled) throws Exception {
        try (var probe = producer().create()) {
            eventually("deduplication is " + (enabled ? "on" : "off"), () -> {
                boolean first = storesProbe(probe);
                boolean second = storesProbe(probe);
                return enabled ? !second : first && second;
            });
        }
    }

    private boolean storesProbe(Producer<String> probe) throws Exception {
        var id = (MessageIdAdv) probe.newMessage().sequenceId(0).value("probe").send();
        if (id.getEntryId() < 0) {
            return false;
        }
        expect(consumer, List.of("probe"));
        return true;
    }
}
