package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutionException;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.PulsarClientException.TransactionConflictException;
import org.junit.jupiter.api.Test;

/** Transactions that acknowledge parts of batches, many batches, and compacted batches. */
class TransactionBatchTest extends TransactionCase {
    @Test
    void plainAckAfterAnAbortCoversOnlyItsOwnDelivery() throws Exception {
        assumeTrue(Server.isFolio(), "Pulsar loses the held message");
        var first = consumer(SubscriptionType.Shared).subscribe();
        send(batchingProducer().create(), numbered(0, 2));
        var transaction = begin();
        ack(first, transaction, expect(first, numbered(0, 2)).subList(0, 1));
        first.close();

        var second = consumer(SubscriptionType.Shared).isAckReceiptEnabled(true).subscribe();
        var other = expect(second, List.of("m1")).get(0);
        await(transaction.abort());
        expect(second, List.of("m0"));
        second.acknowledge(other);
        // The repetition must not count for the redelivery.
        second.acknowledge(other);
        second.close();
        expectOnly(consumer().subscribe(), List.of("m0"));
    }

    @Test
    void twoAbortsOfOneMessageSendNothingToTheDeadLetterTopic() throws Exception {
        var policy = DeadLetterPolicy.builder().maxRedeliverCount(10).build();
        var consumer = consumer(SubscriptionType.Shared).deadLetterPolicy(policy).subscribe();
        send(batchingProducer().create(), numbered(0, 50));

        List<String> committed = new ArrayList<>();
        int aborts = 0;
        while (committed.size() < 50) {
            var message = receive(consumer);
            assertTrue(message.getRedeliveryCount() <= 2);
            var transaction = begin();
            boolean commits = !message.getValue().equals("m0") || aborts++ >= 2;
            try {
                ack(consumer, transaction, List.of(message));
            } catch (ExecutionException duplicate) {
                commits = false;
            }

            end(transaction, commits);
            if (commits) {
                committed.add(message.getValue());
            }
        }
        assertEquals(sorted(numbered(0, 50)), sorted(committed));
    }

    @Test
    void oneTransactionAcknowledgesThousandsOfBatches() throws Exception {
        var consumer = consumer(SubscriptionType.Shared).subscribe();
        send(batchingProducer().batchingMaxMessages(5).create(), numbered(0, 20_000));

        var transaction = begin();
        for (var message : receive(consumer, 20_000)) {
            consumer.acknowledgeAsync(message.getMessageId(), transaction);
        }
        await(transaction.commit());
        consumer.close();
        expectOnly(consumer().subscribe(), List.of());
    }

    @Test
    void compactedConsumerAcknowledgesInATransaction() throws Exception {
        var producer = producer().create();
        for (String value : List.of("a1", "a2", "b1")) {
            producer.newMessage().key(value.substring(0, 1)).value(value).send();
        }
        compact();

        var consumer = consumer().readCompacted(true).subscribe();
        var transaction = begin();
        ack(consumer, transaction, expect(consumer, List.of("a2", "b1")).subList(0, 1));
        await(transaction.commit());
        consumer.close();

        assumeTrue(Server.isFolio(), "Pulsar can redeliver compacted values that are acknowledged individually");
        expectOnly(consumer().readCompacted(true).subscribe(), List.of("b1"));
    }

    @Test
    void repeatedCumulativeAckConflicts() throws Exception {
        var consumer = consumer().subscribe();
        send(producer().create(), numbered(0, 1));
        MessageId id = receive(consumer).getMessageId();

        var transaction = begin();
        await(consumer.acknowledgeCumulativeAsync(id, transaction));
        assertFails(TransactionConflictException.class, consumer.acknowledgeCumulativeAsync(id, transaction));
    }
}
