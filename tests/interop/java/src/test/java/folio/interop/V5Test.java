package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.apache.pulsar.client.api.v5.*;
import org.apache.pulsar.client.api.v5.config.TransactionPolicy;
import org.apache.pulsar.client.api.v5.schema.Schema;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** The V5 API on ordinary topics. */
class V5Test extends InteropCase {
    private static final Duration DEADLINE = Duration.ofSeconds(DEADLINE_SECONDS);

    private PulsarClient v5;

    @BeforeEach
    void openV5Client() throws Exception {
        v5 = PulsarClient.builder().serviceUrl(Server.serviceUrl()).build();
    }

    @AfterEach
    void closeV5Client() {
        v5.closeAsync();
    }

    private QueueConsumerBuilder<String> queue() {
        return v5.newQueueConsumer(Schema.string()).topic(topic).subscriptionName("sub");
    }

    private void publish(List<String> values) throws Exception {
        try (var producer = v5.newProducer(Schema.string()).topic(topic).create()) {
            for (String value : values) {
                producer.newMessage().key(value).value(value).send();
            }
        }
    }

    private static Message<String> present(Message<String> message) {
        assertNotNull(message, "no message arrived before the deadline");
        return message;
    }

    private static List<String> readSorted(CheckpointConsumer<String> consumer, int count) throws Exception {
        List<String> values = new ArrayList<>();
        while (values.size() < count) {
            values.add(present(consumer.receive(DEADLINE)).value());
        }
        return sorted(values);
    }

    @ParameterizedTest
    @ValueSource(ints = {0, 3})
    void queueConsumerReceivesAndAcknowledges(int partitions) throws Exception {
        if (partitions > 0) {
            createPartitions(partitions);
        }
        List<String> values = new ArrayList<>();
        try (var consumer = queue().subscribe()) {
            publish(numbered(0, 9));
            while (values.size() < 9) {
                var message = present(consumer.receive(DEADLINE));
                values.add(message.value());
                consumer.acknowledge(message.id());
            }
            String route = partitions > 0 ? "partitioned-stats" : "stats";
            eventually("the backlog is empty", () ->
                    Server.topicRequest("GET", topic, route, "").body().matches("(?s).*\"msgBacklog\" ?: ?0\\b.*"));
        }
        assertEquals(numbered(0, 9), sorted(values));
    }

    @Test
    void checkpointConsumerResumesAtItsCheckpoint() throws Exception {
        createPartitions(2);
        // This subscription retains the messages.
        queue().subscribe().close();
        publish(numbered(0, 5));
        Checkpoint checkpoint;
        try (var consumer =
                v5.newCheckpointConsumer(Schema.string()).topic(topic).startPosition(Checkpoint.earliest()).create()) {
            assertEquals(numbered(0, 5), readSorted(consumer, 5));
            checkpoint = Checkpoint.fromByteArray(consumer.checkpoint().toByteArray());
        }
        publish(numbered(5, 9));
        try (var consumer = v5.newCheckpointConsumer(Schema.string()).topic(topic).startPosition(checkpoint).create()) {
            assertEquals(numbered(5, 9), readSorted(consumer, 4));
        }
    }

    @Test
    void queueConsumerReadsAddedPartitions() throws Exception {
        assumeTrue(Server.isFolio(), "Pulsar does not send the new layout");
        createPartitions(1);
        try (var consumer = queue().subscribe()) {
            Server.update("POST", topic, "partitions", "2");
            producer().topic(partition(1)).create().send("added");
            assertEquals("added", present(consumer.receive(DEADLINE)).value());
        }
    }

    @Test
    void whatNeedsScalableTopicsIsRefused() {
        assumeTrue(Server.isFolio(), "Pulsar has scalable topics");
        List<Executable> calls = List.of(
                () -> v5.newProducer(Schema.string()).topic(topic.replace("persistent:", "topic:")).create(),
                () -> v5.newStreamConsumer(Schema.string()).topic(topic).subscriptionName("sub").subscribe(),
                () -> v5.newCheckpointConsumer(Schema.string()).topic(topic).consumerGroup("group").create(),
                () -> v5.newQueueConsumer(Schema.string()).namespace("public/default").subscriptionName("sub")
                        .subscribe());
        for (Executable call : calls) {
            String message = assertThrows(PulsarClientException.class, call).getMessage();
            assertTrue(message.contains("Folio does not support") && message.contains("scalable topics"), message);
        }
    }

    @Test
    void clientWithTransactionsCannotBeBuilt() {
        assumeTrue(Server.isFolio(), "Pulsar has the coordinators of scalable topics");
        var policy = TransactionPolicy.builder().timeout(DEADLINE).build();
        var builder = PulsarClient.builder().serviceUrl(Server.serviceUrl()).transactionPolicy(policy);

        String message = assertThrows(PulsarClientException.class, builder::build).getMessage();
        assertTrue(message.contains("NotSupportedException"), message);
    }
}
