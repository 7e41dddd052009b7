package folio.interop;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.Test;

class PartitionTest extends InteropCase {
    @Test
    void keysAreRoutedToTheirPartitionsInOrder() throws Exception {
        createPartitions(3);
        var consumer = consumer().subscribe();
        var producer = producer().hashingScheme(HashingScheme.JavaStringHash).create();
        Map<String, List<String>> expected = new HashMap<>();
        for (int i = 0; i < 30; i++) {
            String key = "k" + i % 6;
            producer.newMessage().key(key).value("m" + i).send();
            expected.computeIfAbsent(partition(key.hashCode() % 3), name -> new ArrayList<>()).add("m" + i);
        }

        Map<String, List<String>> received = new HashMap<>();
        for (var message : receive(consumer, 30)) {
            received.computeIfAbsent(message.getTopicName(), name -> new ArrayList<>()).add(message.getValue());
            int index = ((MessageIdAdv) message.getMessageId()).getPartitionIndex();
            assertEquals(partition(index), message.getTopicName());
        }
        assertEquals(expected, received);
    }

    @Test
    void connectedClientsDiscoverNewPartitions() throws Exception {
        createPartitions(1);
        var consumer = consumer().autoUpdatePartitionsInterval(1, SECONDS).subscribe();
        var producer = producer().autoUpdatePartitionsInterval(1, SECONDS).create();
        Server.update("POST", topic, "partitions", "3");
        eventually("the producer has three partitions", () -> producer.getNumOfPartitions() == 3);

        send(producer, numbered(0, 3));
        var messages = receive(consumer, 3);
        assertEquals(numbered(0, 3), sorted(values(messages)));
        assertEquals(
                List.of(partition(0), partition(1), partition(2)),
                sorted(messages.stream().map(Message::getTopicName).toList()));
    }

    @Test
    void newPartitionsInheritSubscriptions() throws Exception {
        createPartitions(1);
        consumer().subscribe().close();
        Server.update("POST", topic, "partitions", "2");
        producer().topic(partition(1)).create().send("retained");

        var consumer = consumer().subscriptionInitialPosition(SubscriptionInitialPosition.Latest).subscribe();
        expect(consumer, List.of("retained"));
    }

    @Test
    void partitionsAreListed() throws Exception {
        createPartitions(2);
        assertEquals(List.of(partition(0), partition(1)), await(client.getPartitionsForTopic(topic, false)));
        assertEquals(List.of(partition(1)), await(client.getPartitionsForTopic(partition(1), false)));
    }

    @Test
    void metadataRequestWithoutAutoCreationReportsAMissingTopic() throws Exception {
        var failure = assertThrows(ExecutionException.class, () -> await(client.getPartitionsForTopic(topic, false)));
        assertInstanceOf(PulsarClientException.TopicDoesNotExistException.class, failure.getCause());
        producer().create();
        assertEquals(List.of(topic), await(client.getPartitionsForTopic(topic, false)));
    }

    @Test
    void lazyProducerConnectsToPartitionsAsItUsesThem() throws Exception {
        createPartitions(3);
        var consumer = consumer().subscribe();
        send(producer().enableLazyStartPartitionedProducers(true).create(), numbered(0, 6));
        assertEquals(numbered(0, 6), sorted(values(receive(consumer, 6))));
    }
}
