package folio.interop;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.MINUTES;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.transaction.Transaction;
import org.apache.pulsar.client.api.transaction.TransactionCoordinatorClient;
import org.apache.pulsar.client.impl.PulsarClientImpl;
import org.junit.jupiter.api.AfterEach;

/** Enables transactions in each test's clients. */
abstract class TransactionCase extends InteropCase {
    private final List<Transaction> begun = new ArrayList<>();

    @Override
    ClientBuilder clientBuilder() {
        return super.clientBuilder().enableTransaction(true);
    }

    /** Begins a transaction that outlasts the test. */
    Transaction begin() throws Exception {
        var transaction = begin(client);
        begun.add(transaction);
        return transaction;
    }

    @AfterEach
    void abortOpenTransactions() throws Exception {
        for (var transaction : begun) {
            // This fails if the transaction has ended.
            await(transaction.abort().exceptionally(error -> null));
        }
    }

    static Transaction begin(PulsarClient client) throws Exception {
        return await(client.newTransaction().withTransactionTimeout(2, MINUTES).build());
    }

    static void end(Transaction transaction, boolean commit) throws Exception {
        await(commit ? transaction.commit() : transaction.abort());
    }

    /** Returns the client's coordinator, which ends a transaction by its ID and leaves its object open. */
    static TransactionCoordinatorClient coordinator(PulsarClient client) {
        return ((PulsarClientImpl) client).getTcClient();
    }

    /** Sends the values in the transaction, and waits for their receipts. */
    static void send(Producer<String> producer, Transaction transaction, String... values) throws Exception {
        for (String value : values) {
            await(producer.newMessage(transaction).value(value).sendAsync());
        }
    }

    static void ack(Consumer<String> consumer, Transaction transaction, List<Message<String>> messages)
            throws Exception {
        for (var message : messages) {
            await(consumer.acknowledgeAsync(message.getMessageId(), transaction));
        }
    }

    static void assertFails(Class<? extends Throwable> cause, CompletableFuture<?> future) {
        assertInstanceOf(cause, assertThrows(ExecutionException.class, () -> await(future)).getCause());
    }

    /** Asserts that nothing arrives for a moment. A marker cannot show this, because it would be withheld too. */
    static void expectNothing(Consumer<String> consumer) throws Exception {
        Message<String> message = consumer.receive(300, MILLISECONDS);
        assertNull(message, () -> "received " + message.getValue());
    }
}
