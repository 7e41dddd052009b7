package folio.interop;

import static folio.interop.Shop.assertEquals;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.SubscriptionType;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.pulsar.autoconfigure.PulsarContainerFactoryCustomizer;
import org.springframework.context.annotation.Bean;
import org.springframework.pulsar.annotation.PulsarListener;
import org.springframework.pulsar.annotation.PulsarListenerConsumerBuilderCustomizer;
import org.springframework.pulsar.config.ConcurrentPulsarListenerContainerFactory;
import org.springframework.pulsar.core.PulsarAdministration;
import org.springframework.pulsar.core.PulsarTemplate;
import org.springframework.pulsar.listener.AckMode;
import org.springframework.stereotype.Component;

/**
 * Sends a receipt for each payment from a transactional listener, and checks that each payment yields exactly one.
 *
 * <p>In each run, the listener fails once after its send. The second run also crashes after a send, so its
 * transaction is open when the server restarts, and expires.
 */
@Component
class Receipts {
    private static final String PAYMENTS = "persistent://public/default/spring-payments";
    private static final String RECEIPTS = "persistent://public/default/spring-receipts";
    private static final int PAYMENTS_PER_RUN = 10;
    private static final int CRASHING_RUN = 2;
    private static final String CRASH = "crash";

    private final AtomicInteger attemptsOfFailing = new AtomicInteger();
    private final CountDownLatch sentBeforeCrash = new CountDownLatch(1);
    private final PulsarTemplate<String> template;
    private final int run;

    Receipts(PulsarTemplate<String> template, @Value("${run}") int run) {
        this.template = template;
        this.run = run;
    }

    @Bean
    static PulsarListenerConsumerBuilderCustomizer<String> retryPromptly() {
        return builder -> builder.negativeAckRedeliveryDelay(100, MILLISECONDS);
    }

    @Bean
    static PulsarContainerFactoryCustomizer<ConcurrentPulsarListenerContainerFactory<?>> shortTimeout() {
        return factory -> factory.getContainerProperties().transactions().setTimeout(Duration.ofSeconds(15));
    }

    @PulsarListener(topics = PAYMENTS, subscriptionName = "receipts", subscriptionType = SubscriptionType.Shared,
            ackMode = AckMode.RECORD, consumerCustomizer = "retryPromptly")
    void onPayment(String payment) throws InterruptedException {
        template.send(RECEIPTS, payment);
        if (payment.equals(run + "-3") && attemptsOfFailing.incrementAndGet() == 1) {
            throw new IllegalStateException("a failure after the send, as the check intends");
        }
        if (payment.equals(CRASH) && run == CRASHING_RUN) {
            sentBeforeCrash.countDown();
            Thread.sleep(Long.MAX_VALUE);
        }
    }

    /** Checks the receipts of all runs so far. In the crashing run, this halts the JVM if the check passes. */
    void check(PulsarClient client, PulsarAdministration administration) throws Exception {
        // This subscription acknowledges nothing, so each run reads from the start.
        try (var admin = administration.createAdminClient();
                var audit = client.newConsumer(Schema.STRING).topic(RECEIPTS).subscriptionName("audit").subscribe()) {
            payments(run).forEach(payment -> template.send(PAYMENTS, payment));
            awaitAcknowledgements(admin);
            var expected = new ArrayList<String>(run > CRASHING_RUN ? List.of(CRASH) : List.of());
            for (int number = 1; number <= run; number++) {
                expected.addAll(payments(number));
            }
            assertEquals(expected.stream().sorted().toList(), readAll(audit).stream().sorted().toList());
            assertEquals(2, attemptsOfFailing.get());
        }
        if (run == CRASHING_RUN) {
            template.send(PAYMENTS, CRASH);
            assertEquals(true, sentBeforeCrash.await(60, SECONDS));
            Runtime.getRuntime().halt(0);
        }
    }

    private static List<String> payments(int run) {
        var payments = new ArrayList<String>();
        for (int index = 0; index < PAYMENTS_PER_RUN; index++) {
            payments.add(run + "-" + index);
        }
        return payments;
    }

    private static void awaitAcknowledgements(PulsarAdmin admin) throws Exception {
        for (int tries = 0; tries < 600; tries++) {
            if (admin.topics().getStats(PAYMENTS).getSubscriptions().get("receipts").getMsgBacklog() == 0) {
                return;
            }
            Thread.sleep(100);
        }
        throw new AssertionError("payments remain in the backlog");
    }

    /** Appends a message that marks the end, and returns the receipts before it. */
    private List<String> readAll(Consumer<String> audit) throws Exception {
        template.send(RECEIPTS, "end-" + run);
        var receipts = new ArrayList<String>();
        while (true) {
            var message = audit.receive(60, SECONDS);
            if (message == null) {
                throw new AssertionError("the end of the receipts did not arrive after " + receipts);
            } else if (message.getValue().equals("end-" + run)) {
                return receipts;
            } else if (!message.getValue().startsWith("end-")) {
                receipts.add(message.getValue());
            }
        }
    }
}
