package folio.interop;

import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.util.List;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Each test acknowledges some messages, subscribes again, and checks which are redelivered. */
class AckTest extends InteropCase {
    @ParameterizedTest
    @EnumSource(SubscriptionType.class)
    void individualAcksLeaveGaps(SubscriptionType type) throws Exception {
        var consumer = consumer(type).isAckReceiptEnabled(true).subscribe();
        send(producer().create(), numbered(0, 5));
        var messages = expect(consumer, numbered(0, 5));
        consumer.acknowledge(messages.get(3));
        consumer.acknowledge(messages.get(1));
        consumer.close();
        expectOnly(consumer(type).subscribe(), List.of("m0", "m2", "m4"));
    }

    @Test
    void groupedAcksAreAppliedBeforeClose() throws Exception {
        var consumer = consumer().acknowledgmentGroupTime(1, HOURS).subscribe();
        send(producer().create(), numbered(0, 5));
        for (var message : expect(consumer, numbered(0, 5)).subList(1, 4)) {
            consumer.acknowledge(message);
        }
        consumer.close();
        expectOnly(consumer().subscribe(), List.of("m0", "m4"));
    }

    @Test
    void listOfAcksGetsOneReceipt() throws Exception {
        var consumer = consumer().acknowledgmentGroupTime(10, MILLISECONDS).isAckReceiptEnabled(true).subscribe();
        var ids = send(producer().create(), numbered(0, 4));
        expect(consumer, numbered(0, 4));
        await(consumer.acknowledgeAsync(List.of(ids.get(0), ids.get(2))));
        consumer.close();
        expectOnly(consumer().subscribe(), List.of("m1", "m3"));
    }

    @Test
    void repeatedAckGetsAReceipt() throws Exception {
        var consumer = consumer().isAckReceiptEnabled(true).subscribe();
        send(producer().create(), numbered(0, 2));
        var first = receive(consumer);
        await(consumer.acknowledgeAsync(first));
        await(consumer.acknowledgeAsync(first));
        consumer.close();
        expectOnly(consumer().subscribe(), List.of("m1"));
    }

    @ParameterizedTest(name = "receipt={0}")
    @ValueSource(booleans = {false, true})
    void cumulativeAckCoversEarlierMessages(boolean receipt) throws Exception {
        var consumer = consumer().isAckReceiptEnabled(receipt).subscribe();
        send(producer().create(), numbered(0, 5));
        consumer.acknowledgeCumulative(expect(consumer, numbered(0, 5)).get(2));
        consumer.close();
        expectOnly(consumer().subscribe(), numbered(3, 5));
    }

    @ParameterizedTest
    @EnumSource(SubscriptionType.class)
    void batchIndexAcksLeaveTheRestOfTheBatch(SubscriptionType type) throws Exception {
        var builder = consumer(type).enableBatchIndexAcknowledgment(true).isAckReceiptEnabled(true);
        var consumer = builder.subscribe();
        // With 70 messages, the ack set spans two 64-bit words.
        send(batchingProducer().create(), numbered(0, 70));
        var left = List.of("m1", "m63", "m64", "m69");
        for (var message : expect(consumer, numbered(0, 70))) {
            if (!left.contains(message.getValue())) {
                consumer.acknowledge(message);
            }
        }
        consumer.close();
        expectOnly(builder.subscribe(), left);
    }

    @Test
    void batchIndexAcksOfSuccessiveConsumersCompleteTheBatch() throws Exception {
        var builder = consumer().enableBatchIndexAcknowledgment(true).isAckReceiptEnabled(true);
        builder.subscribe().close();
        send(batchingProducer().create(), numbered(0, 3));
        for (String value : numbered(0, 3)) {
            try (var consumer = builder.subscribe()) {
                consumer.acknowledge(expect(consumer, List.of(value)).get(0));
            }
        }
        expectOnly(builder.subscribe(), List.of());
    }

    @Test
    void cumulativeAckInsideABatchLeavesItsTail() throws Exception {
        var builder = consumer().enableBatchIndexAcknowledgment(true).isAckReceiptEnabled(true);
        var consumer = builder.subscribe();
        var producer = batchingProducer().create();
        send(producer, numbered(0, 4));
        send(producer, numbered(4, 8));
        consumer.acknowledgeCumulative(expect(consumer, numbered(0, 8)).get(5));
        consumer.close();
        expectOnly(builder.subscribe(), numbered(6, 8));
    }

    @Test
    void withoutBatchIndexAcksTheWholeBatchIsRedelivered() throws Exception {
        var builder = consumer().enableBatchIndexAcknowledgment(false);
        var consumer = builder.subscribe();
        var producer = batchingProducer().create();
        send(producer, numbered(0, 4));
        send(producer, numbered(4, 8));
        consumer.acknowledgeCumulative(expect(consumer, numbered(0, 8)).get(5));
        consumer.close();
        expectOnly(builder.subscribe(), numbered(4, 8));
    }
}
