package folio.interop;

import static org.junit.jupiter.api.Assertions.assertNotNull;

import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.common.policies.data.SubscriptionStats;
import org.apache.pulsar.functions.LocalRunner;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;

/** Gives each test a namespace and clients, and stops its runners. */
@Timeout(180)
abstract class RunnerTestBase {
    /** The name of the function or sink in each test. */
    static final String NAME = "subject";

    final String namespace = "functions-" + UUID.randomUUID();
    /** The subscription that the runner creates. */
    final String subscription = "public/" + namespace + "/" + NAME;

    PulsarClient client;
    PulsarAdmin admin;
    private final List<LocalRunner> runners = new ArrayList<>();

    @BeforeEach
    void connect() throws Exception {
        client = PulsarClient.builder().serviceUrl(System.getenv("PULSAR_URL")).build();
        admin = PulsarAdmin.builder().serviceHttpUrl(System.getenv("PULSAR_HTTP_URL")).build();
        admin.namespaces().createNamespace("public/" + namespace);
    }

    @AfterEach
    void disconnect() throws Exception {
        for (LocalRunner runner : runners) {
            runner.close();
        }
        client.close();
        admin.close();
    }

    LocalRunner start(LocalRunner.LocalRunnerBuilder builder) throws Exception {
        LocalRunner runner = builder.brokerServiceUrl(System.getenv("PULSAR_URL")).build();
        runners.add(runner);
        runner.start(false);
        return runner;
    }

    String topic(String name) {
        return "persistent://public/" + namespace + "/" + name;
    }

    Producer<String> producer(String name) throws Exception {
        return client.newProducer(Schema.STRING).topic(topic(name)).enableBatching(false).create();
    }

    void publish(String name, String... values) throws Exception {
        try (Producer<String> producer = producer(name)) {
            for (String value : values) {
                producer.send(value);
            }
        }
    }

    Consumer<String> subscribe(String name) throws Exception {
        return client.newConsumer(Schema.STRING).topic(topic(name)).subscriptionName("test").subscribe();
    }

    static List<String> receive(Consumer<String> consumer, int count) throws Exception {
        List<String> values = new ArrayList<>();
        while (values.size() < count) {
            Message<String> message = consumer.receive(60, TimeUnit.SECONDS);
            assertNotNull(message, "received only " + values);
            values.add(message.getValue());
        }
        return values;
    }

    /** Returns the statistics of the runner's subscription, or null before it has subscribed. */
    SubscriptionStats stats(String name) throws Exception {
        return admin.topics().getStats(topic(name)).getSubscriptions().get(subscription);
    }

    void awaitAcknowledged(String name) throws Exception {
        await(() -> stats(name).getMsgBacklog() == 0);
    }

    /** Waits until the condition holds, or the test times out. */
    static void await(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(100);
        }
    }
}
