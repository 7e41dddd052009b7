package folio.interop;

import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.util.List;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.impl.MultiTopicsConsumerImpl;
import org.junit.jupiter.api.Test;

/** Pattern subscriptions that poll too rarely for a test, and so depend on their topic watcher. */
class WatcherTest extends InteropCase {
    private ConsumerBuilder<String> watching(String suffix) {
        return client.newConsumer(Schema.STRING)
                .topicsPattern(topic + suffix)
                .patternAutoDiscoveryPeriod(1, HOURS)
                .subscriptionName("sub")
                .subscriptionInitialPosition(SubscriptionInitialPosition.Earliest);
    }

    private static void awaitTopics(Consumer<String> consumer, String... expected) throws Exception {
        eventually("the consumer has the topics " + List.of(expected), () ->
                sorted(((MultiTopicsConsumerImpl<String>) consumer).getPartitions()).equals(List.of(expected))
                        && consumer.isConnected());
    }

    @Test
    void newTopicsAndPartitionsAreSubscribed() throws Exception {
        var consumer = watching("(-\\d+)?").subscribe();
        producer().topic(topic + "-٣").create().send("unmatched");
        producer().topic(topic + "-3").create().send("plain");
        expect(consumer, List.of("plain"));
        createPartitions(1);
        awaitTopics(consumer, topic + "-3", partition(0));
        Server.update("POST", topic, "partitions", "2");
        awaitTopics(consumer, topic + "-3", partition(0), partition(1));
        producer().topic(partition(1)).create().send("added");
        expect(consumer, List.of("added"));
    }

    @Test
    void deletedTopicIsDroppedAndSubscribedAgain() throws Exception {
        var consumer = watching(".*").subscribe();
        createPartitions(2);
        awaitTopics(consumer, partition(0), partition(1));
        Server.update("DELETE", topic, "partitions?force=true", "");
        awaitTopics(consumer);
        createPartitions(1);
        producer().create().send("again");
        expect(consumer, List.of("again"));
    }

    @Test
    void subscriptionAtLatestReceivesTheFirstMessagesOfANewTopic() throws Exception {
        assumeTrue(Server.isFolio(), "Pulsar skips what is published before the client has subscribed");
        var consumer = watching("-.*").subscriptionInitialPosition(SubscriptionInitialPosition.Latest).subscribe();
        for (String name : List.of("-a", "-b", "-c")) {
            send(producer().topic(topic + name).create(), numbered(0, 5));
            expect(consumer, numbered(0, 5));
        }
    }

    @Test
    void subscriptionAtLatestSkipsTheMessagesOfAnExistingTopic() throws Exception {
        var producer = producer().create();
        producer.send("earlier");
        var consumer = watching(".*").subscriptionInitialPosition(SubscriptionInitialPosition.Latest).subscribe();
        producer.send("later");
        expect(consumer, List.of("later"));
    }

    @Test
    void patternWithLookAheadFindsItsTopics() throws Exception {
        var consumer = watching("-(?!out).*").patternAutoDiscoveryPeriod(1, SECONDS).subscribe();
        producer().topic(topic + "-out").create().send("unmatched");
        producer().topic(topic + "-in").create().send("matched");
        assertEquals("matched", receive(consumer).getValue());
        awaitTopics(consumer, topic + "-in");
    }
}
