package folio.interop;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** Kills the broker that owns a topic with deduplication. {@code ci/cluster clients} runs it. */
@EnabledIfEnvironmentVariable(named = "FAILOVER_OWNER_PID", matches = "\\d+")
class FailoverTest extends InteropCase {
    private static final int COUNT = 1000;

    @Test
    void messagesInFlightAreStoredOnceAndDelivered() throws Exception {
        String name = System.getenv("FAILOVER_TOPIC");
        ProcessHandle owner =
                ProcessHandle.of(Long.parseLong(System.getenv("FAILOVER_OWNER_PID"))).orElseThrow();
        Consumer<String> consumer =
                client.newConsumer(Schema.STRING).topic(name).subscriptionName("sub").subscribe();
        Producer<String> producer =
                producer().topic(name).producerName("main").sendTimeout(0, SECONDS).create();

        List<CompletableFuture<MessageId>> receipts = new ArrayList<>();
        for (int number = 0; number < COUNT; number++) {
            receipts.add(producer.sendAsync(Integer.toString(number)));
            if (number == COUNT / 4) {
                producer.flush();
            } else if (number == COUNT / 2) {
                assertTrue(owner.destroyForcibly());
            }
        }
        receipts.forEach(CompletableFuture::join);

        // The consumer may receive a message again, but must not skip one.
        for (int next = 0; next < COUNT; ) {
            int number = Integer.parseInt(consumer.receive().getValue());
            assertTrue(number <= next, "message " + next + " was skipped");
            next = Math.max(next, number + 1);
        }
        Reader<String> reader =
                client.newReader(Schema.STRING).topic(name).startMessageId(MessageId.earliest).create();
        for (int number = 0; number < COUNT; number++) {
            assertEquals(Integer.toString(number), reader.readNext().getValue());
        }
        assertFalse(reader.hasMessageAvailable());
    }
}
