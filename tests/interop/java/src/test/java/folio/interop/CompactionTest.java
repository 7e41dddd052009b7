package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class CompactionTest extends InteropCase {
    @ParameterizedTest(name = "batched={0}")
    @ValueSource(booleans = {false, true})
    void readerGetsTheLastValueOfEachKey(boolean batched) throws Exception {
        var expected = publishMostlyToOneKey(batched);
        compact();
        var reader = reader().startMessageId(MessageId.earliest)
                .readCompacted(true)
                .receiverQueueSize(4)
                .create();
        assertEquals(expected, drain(reader));
        producer().create().send("new");
        assertEquals(List.of("new"), drain(reader));
    }

    @ParameterizedTest(name = "batchIndexAcks={0}")
    @ValueSource(booleans = {false, true})
    void individualAcksEmptyTheBacklog(boolean batchIndexAcks) throws Exception {
        assumeTrue(Server.isFolio(), "Pulsar keeps the removed messages in the backlog");
        var expected = publishMostlyToOneKey(true);
        compact();
        var consumer = consumer()
                .readCompacted(true)
                .enableBatchIndexAcknowledgment(batchIndexAcks)
                .subscribe();
        for (var message : expect(consumer, expected)) {
            consumer.acknowledge(message);
        }
        eventually("the backlog is empty", () -> !Server.topicRequest("GET", topic, "stats", "")
                .body()
                .matches("(?s).*\"msgBacklog\":[1-9].*"));
    }

    @Test
    void viewHasTheValuesThatTruncationHasDeleted() throws Exception {
        var producer = producer().create();
        for (var pair : new String[][] {{"a", "1"}, {"b", "2"}, {"a", "3"}, {"b", null}}) {
            producer.newMessage().key(pair[0]).value(pair[1]).send();
        }
        compact();
        Server.update("PUT", topic, "unload", "");
        Server.update("DELETE", topic, "truncate", "");
        var view = client.newTableViewBuilder(Schema.STRING).topic(topic).create();
        assertEquals(Map.of("a", "3").entrySet(), view.entrySet());

        producer.newMessage().key("a").value(null).send();
        compact();
        await(view.refreshAsync());
        assertFalse(view.containsKey("a"));
    }

    /** Publishes groups of five, of which the third has a key of its own. Returns the values that remain. */
    private List<String> publishMostlyToOneKey(boolean batched) throws Exception {
        var producer = (batched ? batchingProducer() : producer())
                .compressionType(CompressionType.LZ4)
                .create();
        List<String> remaining = new ArrayList<>();
        for (int index = 0; index < 150; index++) {
            String value = "m" + index;
            boolean isUnique = index % 5 == 2;
            producer.newMessage().key(isUnique ? value : "other").value(value).sendAsync();
            if (isUnique || index == 149) {
                remaining.add(value);
            }
            if (index % 5 == 4) {
                producer.flush();
            }
        }
        return remaining;
    }
}
