package folio.interop;

import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class ReaderTest extends InteropCase {
    @Test
    void earliestReadsATopicThatHasNoSubscription() throws Exception {
        send(producer().create(), numbered(0, 5));
        assertEquals(numbered(0, 5), drain(reader().startMessageId(MessageId.earliest).create()));
    }

    @Test
    void latestReadsOnlyNewMessages() throws Exception {
        var producer = producer().create();
        producer.send("old");
        var reader = reader().startMessageId(MessageId.latest).create();
        assertFalse(reader.hasMessageAvailable());
        producer.send("new");
        assertEquals("new", read(reader).getValue());
    }

    @Test
    void latestInclusiveReadsTheLastMessage() throws Exception {
        send(producer().create(), numbered(0, 3));
        var reader = reader().startMessageId(MessageId.latest).startMessageIdInclusive().create();
        assertEquals(List.of("m2"), drain(reader));
    }

    @ParameterizedTest(name = "batching={0}")
    @ValueSource(booleans = {false, true})
    void startIdIsSkippedUnlessInclusive(boolean batching) throws Exception {
        var producer = (batching ? batchingProducer() : producer()).create();
        send(producer, numbered(0, 3));
        MessageId start = send(producer, numbered(3, 6)).get(1);
        send(producer, numbered(6, 9));
        assertEquals(numbered(5, 9), drain(reader().startMessageId(start).create()));
        assertEquals(numbered(4, 9), drain(reader().startMessageId(start).startMessageIdInclusive().create()));
    }

    @ParameterizedTest(name = "compacted={0}")
    @ValueSource(booleans = {false, true})
    void keyHashRangeSelectsMessagesByTheirKeys(boolean compacted) throws Exception {
        var producer = batchingProducer().create();
        // The keys 5, 6 and 8 have low hashes.
        for (String batch : List.of("0", "51", "26", "8", "9")) {
            for (String key : batch.split("")) {
                producer.newMessage().key(key).value(key).sendAsync();
            }
            producer.flush();
        }
        if (compacted) {
            compact();
        }

        var builder = reader().startMessageId(MessageId.earliest).readCompacted(compacted);
        // Pulsar gives a whole batch to the reader of its first key.
        var high = Server.isFolio() ? List.of("0", "1", "2", "9") : List.of("0", "2", "6", "9");
        assertEquals(high, drain(builder.keyHashRange(Range.of(32768, 65535)).create()));
        var low = builder.keyHashRange(Range.of(0, 32767)).create();
        for (String expected : List.of("5", Server.isFolio() ? "6" : "1", "8")) {
            assertEquals(expected, read(low).getValue());
        }
        // Pulsar counts the last message, although it belongs to the other reader.
        assertEquals(!Server.isFolio(), low.hasMessageAvailable());
    }

    @Test
    void seekToANegativeTimeStartsAtTheFirstMessage() throws Exception {
        send(producer().create(), numbered(0, 3));
        var reader = reader().startMessageId(MessageId.latest).create();
        reader.seek(-60L);
        assertEquals(numbered(0, 3), drain(reader));
    }

    @Test
    void rollbackDurationStartsAtAPublishTime() throws Exception {
        var producer = producer().create();
        producer.send("old");
        long oldIsOutside = System.currentTimeMillis() + 3100;
        eventually("the first message is 3 s old", () -> System.currentTimeMillis() > oldIsOutside);
        producer.send("recent");
        assertEquals("recent", read(reader().startMessageFromRollbackDuration(3, SECONDS).create()).getValue());
        assertEquals("old", read(reader().startMessageFromRollbackDuration(1, HOURS).create()).getValue());
    }

    @Test
    void emptyTopicHasNoMessageAvailable() throws Exception {
        var earliest = reader().startMessageId(MessageId.earliest).create();
        assertFalse(earliest.hasMessageAvailable());
        assertFalse(reader().startMessageId(MessageId.latest).create().hasMessageAvailable());
        assertFalse(reader().startMessageId(MessageId.latest).startMessageIdInclusive().create().hasMessageAvailable());
        producer().create().send("first");
        assertEquals(List.of("first"), drain(earliest));
    }

    @Test
    void partitionedTopicIsReadToItsEnd() throws Exception {
        createPartitions(3);
        var reader = reader().startMessageId(MessageId.earliest).create();
        assertFalse(reader.hasMessageAvailable());
        // Partition 1 stays empty.
        send(producer().topic(partition(0)).create(), numbered(0, 3));
        send(batchingProducer().topic(partition(2)).create(), numbered(3, 6));
        assertEquals(numbered(0, 6), sorted(drain(reader)));
    }

    @Test
    void lastMessageIdNamesTheLastMessageOfABatch() throws Exception {
        var consumer = consumer().subscribe();
        assertEquals(-1, ((MessageIdAdv) consumer.getLastMessageIds().get(0)).getEntryId());
        MessageId single = producer().create().send("single");
        assertEquals(position(single), position(consumer.getLastMessageIds().get(0)));
        MessageId lastOfBatch = send(batchingProducer().create(), numbered(0, 4)).get(3);
        assertEquals(position(lastOfBatch), position(consumer.getLastMessageIds().get(0)));
    }

    @Test
    void lastMessageIdIsReportedPerPartition() throws Exception {
        createPartitions(2);
        var consumer = consumer().subscribe();
        MessageId zero = producer().topic(partition(0)).create().send("zero");
        MessageId one = send(producer().topic(partition(1)).create(), numbered(0, 2)).get(1);
        assertEquals(
                Map.of(partition(0), position(zero), partition(1), position(one)),
                consumer.getLastMessageIds().stream()
                        .collect(Collectors.toMap(TopicMessageId::getOwnerTopic, InteropCase::position)));
    }
}
