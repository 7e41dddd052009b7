package folio.interop;

import static java.util.stream.Collectors.groupingBy;
import static java.util.stream.Collectors.joining;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.IntStream;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.SubscriptionInitialPosition;
import org.apache.pulsar.common.functions.ConsumerConfig;
import org.apache.pulsar.common.functions.FunctionConfig;
import org.apache.pulsar.common.functions.WindowConfig;
import org.apache.pulsar.functions.LocalRunner;
import org.apache.pulsar.functions.api.Context;
import org.apache.pulsar.functions.api.Function;
import org.apache.pulsar.functions.api.Record;
import org.apache.pulsar.functions.api.WindowContext;
import org.apache.pulsar.functions.api.WindowFunction;
import org.junit.jupiter.api.Test;

/** Runs functions from the topic "in" to the topic "out". */
class FunctionsTest extends RunnerTestBase {
    public static class Exclaim implements Function<String, String> {
        @Override
        public String process(String input, Context context) {
            if (input.equals("poison")) {
                throw new IllegalArgumentException("this failure is part of the test");
            }
            return input + "!";
        }
    }

    public static class Join implements WindowFunction<String, String> {
        @Override
        public String process(Collection<Record<String>> window, WindowContext context) {
            return window.stream().map(Record::getValue).collect(joining());
        }
    }

    private FunctionConfig.FunctionConfigBuilder function(Class<?> type) {
        return FunctionConfig.builder()
                .tenant("public")
                .namespace(namespace)
                .name(NAME)
                .runtime(FunctionConfig.Runtime.JAVA)
                .className(type.getName())
                .inputs(List.of(topic("in")))
                .subscriptionPosition(SubscriptionInitialPosition.Earliest)
                .output(topic("out"));
    }

    private LocalRunner start(FunctionConfig.FunctionConfigBuilder function) throws Exception {
        return start(LocalRunner.builder().functionConfig(function.build()));
    }

    private static Map<String, List<String>> byKey(List<String> values) {
        return values.stream().collect(groupingBy(value -> value.split(":")[0]));
    }

    @Test
    void twoInstancesShareTheInputAndKeepTheOrderOfEachKey() throws Exception {
        Consumer<String> output = subscribe("out");
        Producer<String> input = producer("in");
        start(function(Exclaim.class).parallelism(2).retainKeyOrdering(true));
        await(() -> stats("in") != null && stats("in").getConsumers().size() == 2);

        List<String> values = IntStream.range(0, 500).mapToObj(number -> number % 50 + ":" + number).toList();
        for (String value : values) {
            input.newMessage().key(value.split(":")[0]).value(value).sendAsync();
        }
        input.flush();

        assertEquals(byKey(values.stream().map(value -> value + "!").toList()), byKey(receive(output, 500)));
        assertTrue(stats("in").getConsumers().stream().allMatch(instance -> instance.getMsgOutCounter() > 0));
        awaitAcknowledged("in");
    }

    @Test
    void effectivelyOnceStoresNoSecondOutputForRedeliveredInput() throws Exception {
        admin.namespaces().setDeduplicationStatus("public/" + namespace, true);
        Consumer<String> output = subscribe("out");
        var function = function(Exclaim.class)
                .processingGuarantees(FunctionConfig.ProcessingGuarantees.EFFECTIVELY_ONCE);
        publish("in", "a", "b");
        LocalRunner first = start(function);
        assertEquals(List.of("a!", "b!"), receive(output, 2));
        awaitAcknowledged("in");
        first.stop();

        // This has the effect of a crash between publishing and acknowledging.
        admin.topics().resetCursor(topic("in"), subscription, MessageId.earliest);
        assertEquals(2, stats("in").getMsgBacklog());
        LocalRunner second = start(function);
        // A new output in the same batch as the repeated ones would have them stored again.
        awaitAcknowledged("in");

        // The runner derives sequence IDs from message IDs, which must keep growing after the topic is reopened.
        admin.topics().unload(topic("in"));
        publish("in", "c");
        assertEquals(List.of("c!"), receive(output, 1));
        awaitAcknowledged("in");
        second.stop();

        // Now the new output can share a batch with repeated ones. It must not be discarded with them.
        admin.topics().resetCursor(topic("in"), subscription, MessageId.earliest);
        publish("in", "d");
        start(function);
        String value;
        do {
            value = receive(output, 1).get(0);
        } while (List.of("a!", "b!", "c!").contains(value));
        assertEquals("d!", value);
    }

    @Test
    void inputThatKeepsFailingGoesToTheDeadLetterTopic() throws Exception {
        Consumer<String> output = subscribe("out");
        Consumer<String> deadLetters = subscribe("dead");
        publish("in", "poison", "a");
        ConsumerConfig quickRedelivery = new ConsumerConfig();
        quickRedelivery.setConsumerProperties(Map.of("negativeAckRedeliveryDelayMicros", "100000"));
        start(function(Exclaim.class)
                .inputs(List.of())
                .inputSpecs(new HashMap<>(Map.of(topic("in"), quickRedelivery)))
                .maxMessageRetries(2)
                .deadLetterTopic(topic("dead")));

        assertEquals(List.of("a!"), receive(output, 1));
        assertEquals(List.of("poison"), receive(deadLetters, 1));
        awaitAcknowledged("in");
    }

    @Test
    void patternReadsExistingAndNewTopics() throws Exception {
        Consumer<String> output = subscribe("out");
        publish("in-1", "a");
        publish("in-2", "b");
        start(function(Exclaim.class).inputs(List.of()).topicsPattern(topic("in-.*")));
        assertEquals(Set.of("a!", "b!"), Set.copyOf(receive(output, 2)));

        publish("in-3", "c");
        assertEquals(List.of("c!"), receive(output, 1));
    }

    @Test
    void windowsCoverConsecutiveMessages() throws Exception {
        Consumer<String> output = subscribe("out");
        publish("in", "a", "b", "c", "d", "e", "f");
        start(function(Join.class).windowConfig(new WindowConfig().setWindowLengthCount(3)));

        assertEquals(List.of("abc", "def"), receive(output, 2));
    }
}
