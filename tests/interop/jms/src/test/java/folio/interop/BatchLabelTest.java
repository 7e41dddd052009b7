package folio.interop;

import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.MINUTES;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import com.datastax.oss.pulsar.jms.shaded.org.apache.pulsar.client.api.BatcherBuilder;
import com.datastax.oss.pulsar.jms.shaded.org.apache.pulsar.client.api.PulsarClient;
import com.datastax.oss.pulsar.jms.shaded.org.apache.pulsar.client.api.Schema;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.stream.Stream;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Starlight includes a Java client that lets plain messages share the batch of a transaction. */
class BatchLabelTest extends JmsCase {
    private static final List<String> WAYS_OUT =
            List.of("enableBatching(false)", "labels exactly", "transactionTrustBatchLabels");

    @ParameterizedTest
    @CsvSource({"false, false, 1", "false, true, 1", "true, false, 1", "true, true, 1", "true, true, 4"})
    void batchWithBothKindsOfMessageIsRefused(boolean isByKey, boolean startsPlain, int connections) throws Exception {
        assumeTrue(isFolio(), "Pulsar loses the plain message, or delivers the aborted one");
        String topic = "persistent://" + namespace + "/orders";
        var builder = PulsarClient.builder().serviceUrl(System.getenv("PULSAR_URL")).connectionsPerBroker(connections);

        try (var client = builder.enableTransaction(true).build()) {
            var consumer = client.newConsumer(Schema.STRING).topic(topic).subscriptionName("sub").subscribe();
            var producer = client.newProducer(Schema.STRING)
                    .topic(topic)
                    .batcherBuilder(isByKey ? BatcherBuilder.KEY_BASED : BatcherBuilder.DEFAULT)
                    .batchingMaxMessages(2)
                    .batchingMaxPublishDelay(1, HOURS)
                    .create();

            // Only the first send of a transaction waits for the coordinator, which a plain send would overtake.
            var transaction = client.newTransaction().withTransactionTimeout(2, MINUTES).build().get();
            producer.newMessage(transaction).value("aborted").deliverAt(1).send();

            var sends = Stream.of(startsPlain, !startsPlain)
                    .map(isPlain -> isPlain ? producer.newMessage() : producer.newMessage(transaction))
                    .map(message -> message.key("key").value("refused").sendAsync())
                    .toList();
            for (var sent : sends) {
                String text = assertThrows(ExecutionException.class, sent::get).getMessage();
                for (String wayOut : WAYS_OUT) {
                    assertTrue(text.contains(wayOut), text);
                }
            }
            transaction.abort().get();

            producer.sendAsync("first");
            producer.sendAsync("second").get();
            assertEquals("first", consumer.receive(30, SECONDS).getValue());
        }
    }
}
