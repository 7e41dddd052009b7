package folio.interop;

import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTimeout;

import java.time.Duration;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.transaction.TransactionCoordinatorClientException;
import org.junit.jupiter.api.Test;

/** The server under test has no transaction coordinator. */
class TransactionTest extends InteropCase {
    @Test
    void enablingTransactionsFailsPromptly() {
        var builder = PulsarClient.builder().serviceUrl(Server.serviceUrl()).enableTransaction(true);
        // The client looks for the coordinator while it is built. Retries would last 30 s, its operation timeout.
        var failure = assertTimeout(
                Duration.ofSeconds(15), () -> assertThrows(PulsarClientException.class, builder::build));
        assertInstanceOf(TransactionCoordinatorClientException.class, failure.getCause());
    }
}
