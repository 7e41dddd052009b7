package folio.interop;

import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.PulsarClientException.NotAllowedException;
import org.apache.pulsar.client.api.transaction.TransactionCoordinatorClientException.InvalidTxnStatusException;
import org.apache.pulsar.client.api.transaction.TransactionCoordinatorClientException.TransactionNotFoundException;
import org.apache.pulsar.client.api.transaction.TxnID;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Sends in transactions, and the ways in which a transaction ends. */
class TransactionTest extends TransactionCase {
    @ParameterizedTest(name = "commit={0}")
    @ValueSource(booleans = {false, true})
    void outcomeAppliesToEveryTopicAndPartition(boolean commit) throws Exception {
        createPartitions(3);
        var topics = List.of(partition(0), partition(1), partition(2), topic + "-other");
        var consumer = client.newConsumer(Schema.STRING).topics(topics).subscriptionName("sub").subscribe();
        var transaction = begin();
        send(producer().create(), transaction, "m0", "m1", "m2");
        send(producer().topic(topics.get(3)).create(), transaction, "m3");
        expectNothing(consumer);

        end(transaction, commit);
        if (commit) {
            assertEquals(numbered(0, 4), sorted(values(receive(consumer, 4))));
        }
        for (String name : topics) {
            producer().topic(name).create().send("end");
            expect(consumer, List.of("end"));
        }
    }

    @ParameterizedTest
    @EnumSource(SubscriptionType.class)
    void openTransactionWithholdsEveryLaterMessage(SubscriptionType type) throws Exception {
        var consumer = consumer(type).subscribe();
        var producer = producer().create();
        var first = begin();
        var second = begin();
        var aborted = begin();
        producer.send("m0");
        send(producer, first, "m1");
        send(producer, aborted, "aborted");
        send(producer, second, "m2");
        producer.send("m3");
        send(producer, first, "m4");
        await(second.commit());
        await(aborted.abort());
        expect(consumer, List.of("m0"));
        expectNothing(consumer);

        await(first.commit());
        expectOnly(consumer, numbered(1, 5));
    }

    @Test
    void batchesOfDifferentTransactionsKeepTheirOutcomes() throws Exception {
        var consumer = consumer().subscribe();
        var producer = batchingProducer().compressionType(CompressionType.LZ4).create();
        for (int round = 0; round < 3; round++) {
            var transaction = begin();
            // This registers the topic, so that the next sends are in the batch before the flush.
            var first = producer.newMessage(transaction).value("m" + 3 * round).sendAsync();
            eventually("the first message is stored", () -> {
                producer.flush();
                return first.isDone();
            });
            for (String value : numbered(3 * round + 1, 3 * round + 3)) {
                producer.newMessage(transaction).value(value).sendAsync();
            }
            producer.flush();
            end(transaction, round != 1);
        }
        expectOnly(consumer, List.of("m0", "m1", "m2", "m6", "m7", "m8"));
    }

    @Test
    void chunkedMessagesFollowTheirTransactions() throws Exception {
        var consumer = consumer().subscribe();
        var producer = producer().enableChunking(true).chunkMaxMessageSize(1000).create();
        var aborted = begin();
        var committed = begin();
        send(producer, aborted, "a".repeat(5000));
        send(producer, committed, "b".repeat(5000));
        await(aborted.abort());
        expectNothing(consumer);
        await(committed.commit());
        expectOnly(consumer, List.of("b".repeat(5000)));
    }

    @Test
    void outcomesAndOpenTransactionsSurviveAnUnload() throws Exception {
        consumer().subscribe().close();
        var producer = producer().create();
        var aborted = begin();
        var open = begin();
        send(producer, aborted, "aborted");
        await(aborted.abort());
        send(producer, open, "m0");
        Server.update("PUT", topic, "unload", "");

        var consumer = consumer(SubscriptionType.Shared).subscribe();
        send(producer().create(), open, "m1");
        expectNothing(consumer);
        await(open.commit());
        expectOnly(consumer, numbered(0, 2));
    }

    @Test
    void readerEndsBeforeAnOpenTransaction() throws Exception {
        var consumer = consumer().subscribe();
        var producer = producer().create();
        MessageId last = producer.send("m0");
        var transaction = begin();
        send(producer, transaction, "m1");
        producer.send("m2");
        var reader = reader().startMessageId(MessageId.earliest).create();
        assertEquals(List.of("m0"), drain(reader));
        assertEquals(position(last), position(consumer.getLastMessageIds().get(0)));

        await(transaction.commit());
        eventually("the reader has a message", reader::hasMessageAvailable);
        assertEquals(numbered(1, 3), drain(reader));
    }

    @Test
    void lastMessageIdSkipsAbortedMessages() throws Exception {
        var consumer = consumer().subscribe();
        var producer = producer().create();
        MessageId last = producer.send("m0");
        var transaction = begin();
        send(producer, transaction, "aborted", "aborted");
        await(transaction.abort());
        assertEquals(position(last), position(consumer.getLastMessageIds().get(0)));
        assertEquals(List.of("m0"), drain(reader().startMessageId(MessageId.earliest).create()));
    }

    @Test
    void readerOfOnlyAbortedMessagesHasNothingAvailable() throws Exception {
        consumer().subscribe();
        var transaction = begin();
        send(producer().create(), transaction, "aborted");
        var reader = reader().startMessageId(MessageId.earliest).create();
        assertFalse(reader.hasMessageAvailable());
        await(transaction.abort());
        assertFalse(reader.hasMessageAvailable());
    }

    @ParameterizedTest(name = "compacted={0}")
    @ValueSource(booleans = {false, true})
    void tableViewHasOnlyCommittedValues(boolean compacted) throws Exception {
        consumer().subscribe();
        var producer = producer().create();
        var committed = begin();
        var aborted = begin();
        var open = begin();
        producer.newMessage(committed).key("a").value("committed").send();
        producer.newMessage(aborted).key("a").value("aborted").send();
        producer.newMessage(aborted).key("b").value("aborted").send();
        await(committed.commit());
        await(aborted.abort());
        producer.newMessage(open).key("a").value("open").send();
        if (compacted) {
            compact();
        }
        var view = client.newTableViewBuilder(Schema.STRING).topic(topic).create();
        assertEquals(Map.of("a", "committed").entrySet(), view.entrySet());

        await(open.commit());
        eventually("the view is updated", () -> "open".equals(view.get("a")));
        assertEquals(1, view.size());
    }

    @Test
    void timeoutAbortsTheTransaction() throws Exception {
        var consumer = consumer().subscribe();
        var producer = producer().create();
        var transaction = await(client.newTransaction().withTransactionTimeout(3, SECONDS).build());
        send(producer, transaction, "expired");
        expectOnly(consumer, List.of());
        assertThrows(ExecutionException.class, () -> await(coordinator(client).commitAsync(transaction.getTxnID())));
    }

    /** Flink's sink does this after a restart. */
    @Test
    void anotherClientCommitsAfterTheFirstHasClosed() throws Exception {
        var consumer = consumer().subscribe();
        var first = newClient();
        var transaction = await(first.newTransaction().withTransactionTimeout(3, HOURS).build());
        send(first.newProducer(Schema.STRING).topic(topic).create(), transaction, "m0");
        first.close();
        await(coordinator(client).commitAsync(transaction.getTxnID()));
        expectOnly(consumer, List.of("m0"));
    }

    @Test
    void unknownTransactionIsNotFound() {
        assertFails(TransactionNotFoundException.class, coordinator(client).commitAsync(new TxnID(0, 1L << 60)));
    }

    @ParameterizedTest(name = "commit={0}")
    @ValueSource(booleans = {false, true})
    void endCanBeRepeatedButNotReversed(boolean commit) throws Exception {
        assumeTrue(Server.isFolio(), "Pulsar forgets a transaction when it ends");
        var consumer = consumer().subscribe();
        var transaction = begin();
        send(producer().create(), transaction, "m0");
        end(transaction, commit);

        var coordinator = coordinator(client);
        TxnID id = transaction.getTxnID();
        await(commit ? coordinator.commitAsync(id) : coordinator.abortAsync(id));
        assertFails(InvalidTxnStatusException.class, commit ? coordinator.abortAsync(id) : coordinator.commitAsync(id));
        expectOnly(consumer, commit ? List.of("m0") : List.of());
    }

    @ParameterizedTest(name = "commit={0}")
    @ValueSource(booleans = {false, true})
    void sendAfterTheEndIsRefusedAndBlocksNoReader(boolean commit) throws Exception {
        assumeTrue(Server.isFolio(), "Pulsar stores the message, and withholds all later ones");
        var consumer = consumer().subscribe();
        var producer = producer().create();
        var transaction = begin();
        send(producer, transaction, "m0");
        TxnID id = transaction.getTxnID();
        await(commit ? coordinator(client).commitAsync(id) : coordinator(client).abortAsync(id));

        assertFails(NotAllowedException.class, producer.newMessage(transaction).value("late").sendAsync());
        producer.send("m1");
        expectOnly(consumer, numbered(commit ? 0 : 1, 2));
    }

    @Test
    void nonPersistentTopicRefusesTransactions() throws Exception {
        assumeTrue(Server.isFolio(), "Pulsar does not answer the send");
        var producer = producer().topic("non-" + topic).create();
        var consumer = client.newConsumer(Schema.STRING).topic("non-" + topic).subscriptionName("sub").subscribe();
        var transaction = begin();
        assertThrows(ExecutionException.class, () -> send(producer, transaction, "m0"));
        expectNothing(consumer);
    }
}
