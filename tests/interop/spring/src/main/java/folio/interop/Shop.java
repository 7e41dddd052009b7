package folio.interop;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.DeadLetterPolicy;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.common.schema.SchemaType;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.pulsar.annotation.PulsarListener;
import org.springframework.pulsar.annotation.PulsarListenerConsumerBuilderCustomizer;
import org.springframework.pulsar.config.PulsarListenerEndpointRegistry;
import org.springframework.pulsar.core.PulsarAdministration;
import org.springframework.pulsar.core.PulsarTemplate;
import org.springframework.pulsar.core.PulsarTopic;
import org.springframework.pulsar.core.PulsarTopicBuilder;

/**
 * Provisions topics, and checks that its listeners receive orders and dead letters. Then checks
 * {@link Receipts}.
 *
 * <p>{@code --run=N} numbers the starts on one store, from 1. Each start adds a partition, and leaves an order for
 * the next. The exit code is 1 if the application does not start or a check fails.
 */
@SpringBootApplication
public class Shop {
    private static final String ORDERS = "persistent://public/default/spring-orders";
    private static final String DEAD_LETTERS = "persistent://public/default/spring-dead-letters";

    public record Order(String id, boolean isValid) {}

    private final BlockingQueue<String> events = new LinkedBlockingQueue<>();

    @Value("${run}")
    private int run;

    @Bean
    PulsarTopic orders() {
        return new PulsarTopicBuilder().name(ORDERS).numberOfPartitions(run + 1).build();
    }

    @Bean
    PulsarTopic deadLetters() {
        return new PulsarTopicBuilder().name(DEAD_LETTERS).build();
    }

    /** Nothing uses this topic, so the next start finds it idle. */
    @Bean
    PulsarTopic prices() {
        return new PulsarTopicBuilder().name("non-persistent://public/default/spring-prices").build();
    }

    @Bean
    static DeadLetterPolicy oneRetry() {
        return DeadLetterPolicy.builder().maxRedeliverCount(1).deadLetterTopic(DEAD_LETTERS).build();
    }

    @Bean
    static PulsarListenerConsumerBuilderCustomizer<Order> promptly() {
        return builder -> builder.negativeAckRedeliveryDelay(100, MILLISECONDS).isAckReceiptEnabled(true);
    }

    @PulsarListener(id = "billing", topics = ORDERS, subscriptionName = "billing",
            subscriptionType = SubscriptionType.Shared, schemaType = SchemaType.JSON, deadLetterPolicy = "oneRetry",
            consumerCustomizer = "promptly", transactional = "false")
    void onOrder(Order order) {
        if (!order.isValid()) {
            throw new IllegalArgumentException("an invalid order, as the check intends");
        }
        events.add("billed " + order.id());
    }

    @PulsarListener(topics = DEAD_LETTERS, subscriptionName = "support",
            schemaType = SchemaType.JSON, consumerCustomizer = "promptly", transactional = "false")
    void onDeadLetter(Order order) {
        events.add("dead " + order.id());
    }

    private void check(PulsarTemplate<Order> template, PulsarAdministration administration,
            PulsarListenerEndpointRegistry listeners) throws Exception {
        try (var admin = administration.createAdminClient()) {
            assertEquals(run + 1, admin.topics().getPartitionedTopicMetadata(ORDERS).partitions);
            var expected = new ArrayList<>(List.of("dead invalid-" + run));
            if (run > 1) {
                expected.add("billed left-" + (run - 1));
            }
            template.send(ORDERS, new Order("invalid-" + run, false));
            for (int index = 0; index < 10; index++) {
                var order = new Order(run + "-" + index, true);
                template.newMessage(order).withTopic(ORDERS).withMessageCustomizer(m -> m.key(order.id())).send();
                expected.add("billed " + order.id());
            }
            var received = new ArrayList<String>();
            for (String event; received.size() < expected.size() && (event = events.poll(60, SECONDS)) != null; ) {
                received.add(event);
            }
            assertEquals(expected.stream().sorted().toList(), received.stream().sorted().toList());
            // The next start must not receive these messages again.
            for (int tries = 0; backlog(admin) > 0; tries++) {
                if (tries == 600) {
                    throw new AssertionError("the acknowledged messages remain in the backlog");
                }
                Thread.sleep(100);
            }
        }
        listeners.getListenerContainer("billing").stop();
        template.send(ORDERS, new Order("left-" + run, true));
    }

    private static long backlog(PulsarAdmin admin) throws Exception {
        var billing = admin.topics().getPartitionedStats(ORDERS, false).getSubscriptions().get("billing");
        var support = admin.topics().getStats(DEAD_LETTERS).getSubscriptions().get("support");
        return billing.getMsgBacklog() + support.getMsgBacklog();
    }

    static void assertEquals(Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError("expected " + expected + ", found " + actual);
        }
    }

    @SuppressWarnings("unchecked")
    public static void main(String[] arguments) {
        try (var context = SpringApplication.run(Shop.class, arguments)) {
            context.getBean(Shop.class).check(context.getBean(PulsarTemplate.class),
                    context.getBean(PulsarAdministration.class), context.getBean(PulsarListenerEndpointRegistry.class));
            context.getBean(Receipts.class).check(context.getBean(PulsarClient.class),
                    context.getBean(PulsarAdministration.class));
        } catch (Exception | AssertionError failure) {
            failure.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }
}
