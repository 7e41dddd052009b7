package folio.interop;

import static java.util.concurrent.TimeUnit.HOURS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.util.List;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

class SeekTest extends InteropCase {
    @ParameterizedTest
    @EnumSource(SubscriptionType.class)
    void seekToAnIdRedeliversAcknowledgedMessages(SubscriptionType type) throws Exception {
        var consumer = consumer(type).startMessageIdInclusive().isAckReceiptEnabled(true).subscribe();
        var ids = send(producer().create(), numbered(0, 5));
        for (var message : expect(consumer, numbered(0, 5))) {
            consumer.acknowledge(message);
        }
        consumer.seek(ids.get(2));
        expectOnly(consumer, numbered(2, 5));
    }

    @Test
    void seekSkipsTheNamedMessageUnlessInclusive() throws Exception {
        var consumer = consumer().subscribe();
        var ids = send(producer().create(), numbered(0, 5));
        expect(consumer, numbered(0, 5));
        consumer.seek(ids.get(2));
        expectOnly(consumer, numbered(3, 5));
    }

    @Test
    void seekIntoABatchAcknowledgesItsEarlierMessages() throws Exception {
        var consumer = consumer().startMessageIdInclusive().subscribe();
        send(batchingProducer().create(), numbered(0, 6));
        consumer.seek(expect(consumer, numbered(0, 6)).get(3).getMessageId());
        expect(consumer, numbered(3, 6));
        consumer.close();
        // A new consumer knows nothing of the seek, so only the server's ack set can hide m0 to m2.
        expectOnly(consumer().subscribe(), numbered(3, 6));
    }

    @Test
    void seekToEarliestAndLatest() throws Exception {
        var consumer = consumer().subscribe();
        send(producer().create(), numbered(0, 3));
        consumer.acknowledgeCumulative(expect(consumer, numbered(0, 3)).get(2));
        consumer.seek(MessageId.earliest);
        expect(consumer, numbered(0, 3));
        consumer.seek(MessageId.latest);
        consumer.close();
        expectOnly(consumer().subscribe(), List.of());
    }

    @Test
    void seekByTimeFindsTheFirstLaterMessage() throws Exception {
        var consumer = consumer().subscribe();
        var producer = producer().create();
        send(producer, numbered(0, 3));
        long middle = timeBetweenPublishes();
        send(producer, numbered(3, 6));
        expect(consumer, numbered(0, 6));

        consumer.seek(middle);
        expect(consumer, numbered(3, 6));
        consumer.seek(1);
        expect(consumer, numbered(0, 6));
        consumer.seek(System.currentTimeMillis() + HOURS.toMillis(1));
        expectOnly(consumer, List.of());
    }

    @Test
    void seekByTimeMovesEveryPartition() throws Exception {
        createPartitions(2);
        var consumer = consumer().subscribe();
        var producer = producer().create();
        send(producer, numbered(0, 4));
        long middle = timeBetweenPublishes();
        send(producer, numbered(4, 8));
        receive(consumer, 8);
        consumer.seek(middle);
        // The client drops what one partition delivers while the other is still seeking, so use a new consumer.
        consumer.close();
        assertEquals(numbered(4, 8), sorted(values(receive(consumer().subscribe(), 4))));
    }

    @Test
    void readerSeeksById() throws Exception {
        var ids = send(producer().create(), numbered(0, 5));
        var reader = reader().startMessageId(MessageId.earliest).create();
        assertEquals(numbered(0, 5), drain(reader));
        reader.seek(ids.get(1));
        assertEquals(numbered(2, 5), drain(reader));
    }

    @Test
    void readerSeeksByTime() throws Exception {
        var producer = producer().create();
        send(producer, numbered(0, 3));
        long middle = timeBetweenPublishes();
        send(producer, numbered(3, 6));
        var reader = reader().startMessageId(MessageId.latest).create();
        // After a seek by time, hasMessageAvailable compares the mark-delete position with the last id.
        reader.seek(middle);
        assertEquals(numbered(3, 6), drain(reader));
        reader.seek(System.currentTimeMillis() + HOURS.toMillis(1));
        assertFalse(reader.hasMessageAvailable());
    }
}
