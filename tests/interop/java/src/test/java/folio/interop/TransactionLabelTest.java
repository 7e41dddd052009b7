package folio.interop;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** This client labels its batches exactly, so none is refused. The JMS suite has the cases of an earlier client. */
class TransactionLabelTest extends TransactionCase {
    @ParameterizedTest
    @CsvSource({"false, false", "false, true", "true, false", "true, true"})
    void abortDiscardsOnlyTheMessagesOfTheTransaction(boolean isByKey, boolean startsPlain) throws Exception {
        var consumer = consumer().subscribe();
        var batcher = isByKey ? BatcherBuilder.KEY_BASED : BatcherBuilder.DEFAULT;
        var producer = batchingProducer().batcherBuilder(batcher).create();

        // Only the first send of a transaction waits for the coordinator, which the flush would overtake.
        var transaction = begin();
        send(producer().create(), transaction, "aborted");

        List<CompletableFuture<MessageId>> sends = new ArrayList<>();
        for (boolean isPlain : List.of(startsPlain, !startsPlain)) {
            for (String value : numbered(0, 2)) {
                var message = isPlain ? producer.newMessage() : producer.newMessage(transaction);
                sends.add(message.key("key").value(isPlain ? value : "aborted").sendAsync());
            }
        }
        producer.flush();
        for (var sent : sends) {
            await(sent);
        }

        end(transaction, false);
        expectOnly(consumer, numbered(0, 2));
    }
}
