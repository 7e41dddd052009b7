package folio.interop;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.Test;

class PatternTest extends InteropCase {
    @Test
    void patternMatchesPlainAndPartitionedTopics() throws Exception {
        Server.update("PUT", topic + "-in-parts", "partitions", "2");
        producer().topic(topic + "-out").create().send("unmatched");
        producer().topic(topic + "-in-plain").create().send("m0");
        send(producer().topic(topic + "-in-parts").create(), numbered(1, 3));

        var consumer = patternConsumer().subscribe();
        assertEquals(numbered(0, 3), sorted(values(receive(consumer, 3))));
        assertEquals(
                List.of(topic + "-in-parts-partition-0", topic + "-in-parts-partition-1", topic + "-in-plain"),
                sorted(consumer.getLastMessageIds().stream().map(TopicMessageId::getOwnerTopic).toList()));
    }

    @Test
    void topicCreatedLaterIsDiscovered() throws Exception {
        var consumer = patternConsumer().subscribe();
        producer().topic(topic + "-in-late").create().send("late");
        assertEquals(topic + "-in-late", expect(consumer, List.of("late")).get(0).getTopicName());
    }

    @Test
    void subscriptionModeSelectsNonPersistentTopics() throws Exception {
        var persistent = producer().topic(topic + "-in-a").create();
        var nonPersistent = producer().topic("non-" + topic + "-in-b").create();
        persistent.send("persistent");
        var consumer = patternConsumer().subscriptionTopicsMode(RegexSubscriptionMode.NonPersistentOnly).subscribe();
        // The server drops messages until the consumer's permits arrive.
        Message<String> message;
        do {
            nonPersistent.send("non-persistent");
            message = consumer.receive(100, MILLISECONDS);
        } while (message == null);
        assertEquals("non-persistent", message.getValue());
    }

    private ConsumerBuilder<String> patternConsumer() {
        return client.newConsumer(Schema.STRING)
                .topicsPattern(topic + "-in-.*")
                .patternAutoDiscoveryPeriod(1, SECONDS)
                .subscriptionName("sub")
                .subscriptionInitialPosition(SubscriptionInitialPosition.Earliest);
    }
}
