package folio.interop;

import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.Set;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.admin.PulsarAdminException;
import org.apache.pulsar.client.api.transaction.Transaction;
import org.apache.pulsar.client.api.transaction.TxnID;
import org.apache.pulsar.common.policies.data.stats.TopicStatsImpl;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Isolated;

/** The routes under {@code /admin/v3/transactions}, through the stock admin client. */
@Isolated("Pulsar fails to list the transactions while one of them has an unloaded topic")
class TransactionAdminTest extends TransactionCase {
    private static PulsarAdmin admin;

    @BeforeAll
    static void openAdmin() throws Exception {
        admin = PulsarAdmin.builder().serviceHttpUrl(Server.httpUrl()).build();
    }

    @AfterAll
    static void closeAdmin() {
        admin.close();
    }

    /** Begins a transaction that acknowledges one message of the topic and sends another. */
    private Transaction beginWithAckAndSend() throws Exception {
        var consumer = consumer().subscribe();
        var producer = producer().create();
        producer.send("m0");
        var transaction = begin();
        ack(consumer, transaction, receive(consumer, 1));
        send(producer, transaction, "m1");
        consumer.close();
        return transaction;
    }

    @Test
    void oneCoordinatorIsReady() throws Exception {
        begin();
        var coordinators = admin.transactions().listTransactionCoordinators();
        assertEquals(1, coordinators.size());
        assertEquals(0, coordinators.get(0).getId());
        assertEquals(Server.serviceUrl(), coordinators.get(0).getBrokerServiceUrl());
        assertEquals(Set.of(0), admin.transactions().getCoordinatorStats().keySet());
        var stats = admin.transactions().getCoordinatorStatsById(0);
        assertEquals("Ready", stats.state);
        assertTrue(stats.ongoingTxnSize >= 1);
    }

    @Test
    void metadataNamesTheTopicsAndSubscriptions() throws Exception {
        long before = System.currentTimeMillis();
        TxnID id = beginWithAckAndSend().getTxnID();
        var metadata = admin.transactions().getTransactionMetadata(id);
        assertEquals(id.toString(), metadata.txnId);
        assertEquals("OPEN", metadata.status);
        assertTrue(before <= metadata.openTimestamp && metadata.openTimestamp <= System.currentTimeMillis());
        assertEquals(Set.of(topic), metadata.producedPartitions.keySet());
        assertEquals(Set.of("sub"), metadata.ackedPartitions.get(topic).keySet());
        assertThrows(
                PulsarAdminException.NotFoundException.class,
                () -> admin.transactions().getTransactionMetadata(new TxnID(0, 1L << 60)));
    }

    @Test
    void slowTransactionsAreThoseOlderThanTheLimit() throws Exception {
        String id = begin().getTxnID().toString();
        eventually("the transaction is listed", () -> admin.transactions()
                .getSlowTransactions(1, MILLISECONDS)
                .containsKey(id));
        assertFalse(admin.transactions().getSlowTransactions(1, HOURS).containsKey(id));
    }

    @Test
    void statisticsCountTheTransactionsOfATopic() throws Exception {
        var transaction = beginWithAckAndSend();
        var buffer = admin.transactions().getTransactionBufferStats(topic);
        assertEquals("Ready", buffer.state);
        assertEquals(1, buffer.ongoingTxnSize);
        assertEquals(1, admin.transactions().getPendingAckStats(topic, "sub").ongoingTxnSize);
        assertEquals(List.of(1L, 0L, 0L), counts());

        await(transaction.commit());
        assertEquals(0, admin.transactions().getTransactionBufferStats(topic).ongoingTxnSize);
        eventually("the hold is gone", () -> admin.transactions().getPendingAckStats(topic, "sub").ongoingTxnSize == 0);
        assertEquals(List.of(0L, 1L, 0L), counts());

        var aborted = begin();
        send(producer().create(), aborted, "aborted");
        await(aborted.abort());
        assertEquals(List.of(0L, 1L, 1L), counts());
    }

    /** Returns the topic's numbers of open, committed and aborted transactions. */
    private List<Long> counts() throws Exception {
        var stats = (TopicStatsImpl) admin.topics().getStats(topic);
        return List.of(stats.ongoingTxnCount, stats.committedTxnCount, stats.abortedTxnCount);
    }

    @Test
    void operatorAbortsATransaction() throws Exception {
        var transaction = beginWithAckAndSend();
        admin.transactions().abortTransaction(transaction.getTxnID());
        expectOnly(consumer().subscribe(), List.of("m0"));
        assertFails(Exception.class, transaction.commit());
    }
}
