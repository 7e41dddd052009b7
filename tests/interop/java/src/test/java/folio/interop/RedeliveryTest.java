package folio.interop;

import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

class RedeliveryTest extends InteropCase {
    @ParameterizedTest
    @EnumSource(names = {"Shared", "Key_Shared"})
    void negativeAckIncrementsTheRedeliveryCount(SubscriptionType type) throws Exception {
        var consumer = consumer(type).negativeAckRedeliveryDelay(10, MILLISECONDS).subscribe();
        send(producer().create(), numbered(0, 2));
        var message = expect(consumer, numbered(0, 2)).get(0);
        for (int count = 1; count <= 3; count++) {
            consumer.negativeAcknowledge(message);
            message = receive(consumer);
            assertEquals("m0", message.getValue());
            assertEquals(count, message.getRedeliveryCount());
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"Exclusive", "Failover"})
    void negativeAckRewindsASingleActiveConsumerWithoutCounting(SubscriptionType type) throws Exception {
        var consumer = consumer(type).negativeAckRedeliveryDelay(10, MILLISECONDS).subscribe();
        send(producer().create(), numbered(0, 3));
        var messages = expect(consumer, numbered(0, 3));
        consumer.acknowledge(messages.get(1));
        consumer.negativeAcknowledge(messages.get(2));
        for (var message : expect(consumer, List.of("m0", "m2"))) {
            assertEquals(0, message.getRedeliveryCount());
        }
    }

    @ParameterizedTest
    @EnumSource(SubscriptionType.class)
    void redeliverAllCanBeRepeated(SubscriptionType type) throws Exception {
        var consumer = consumer(type).subscribe();
        send(producer().create(), numbered(0, 3));
        // Exclusive and Failover consumers raise their epoch each time, and drop messages of older epochs.
        for (int round = 0; round < 3; round++) {
            expect(consumer, numbered(0, 3));
            consumer.redeliverUnacknowledgedMessages();
        }
        expectOnly(consumer, numbered(0, 3));
    }

    @Test
    void ackTimeoutRedelivers() throws Exception {
        var consumer = consumer(SubscriptionType.Shared)
                .ackTimeout(1, SECONDS)
                .ackTimeoutTickTime(100, MILLISECONDS)
                .subscribe();
        producer().create().send("slow");
        var messages = expect(consumer, List.of("slow", "slow"));
        assertEquals(List.of(0, 1), messages.stream().map(Message::getRedeliveryCount).toList());
    }

    @Test
    void exhaustedMessageMovesToTheDeadLetterTopic() throws Exception {
        var policy = DeadLetterPolicy.builder().maxRedeliverCount(2).initialSubscriptionName("audit").build();
        var consumer = consumer(SubscriptionType.Shared)
                .negativeAckRedeliveryDelay(10, MILLISECONDS)
                .deadLetterPolicy(policy)
                .subscribe();
        String deadLetterTopic = topic + "-sub-DLQ";
        producer().create().newMessage().key("k").property("p", "v").value("poison").send();
        for (int count = 0; count <= 2; count++) {
            var message = receive(consumer);
            assertEquals(count, message.getRedeliveryCount());
            consumer.negativeAcknowledge(message);
        }
        read(reader().topic(deadLetterTopic).startMessageId(MessageId.earliest).create());

        // This subscription starts at Latest, so it has the message only if the producer created it.
        var audit = client.newConsumer(Schema.STRING).topic(deadLetterTopic).subscriptionName("audit").subscribe();
        var dead = expect(audit, List.of("poison")).get(0);
        assertEquals("k", dead.getKey());
        assertEquals("v", dead.getProperty("p"));
        assertEquals(topic, dead.getProperty("REAL_TOPIC"));
    }

    @Test
    void reconsumeLaterUsesTheRetryTopicAndThenTheDeadLetterTopic() throws Exception {
        var deadLetters =
                client.newConsumer(Schema.STRING).topic(topic + "-sub-DLQ").subscriptionName("audit").subscribe();
        var consumer = consumer(SubscriptionType.Shared)
                .enableRetry(true)
                .deadLetterPolicy(DeadLetterPolicy.builder().maxRedeliverCount(2).build())
                .subscribe();
        producer().create().send("retried");
        var message = receive(consumer);
        for (int attempt = 1; attempt <= 2; attempt++) {
            consumer.reconsumeLater(message, 100, MILLISECONDS);
            message = expect(consumer, List.of("retried")).get(0);
            assertEquals(topic + "-sub-RETRY", message.getTopicName());
            assertEquals(Integer.toString(attempt), message.getProperty("RECONSUMETIMES"));
        }
        consumer.reconsumeLater(message, 100, MILLISECONDS);
        assertEquals(topic, expect(deadLetters, List.of("retried")).get(0).getProperty("REAL_TOPIC"));
    }

    @ParameterizedTest
    @EnumSource(names = {"Shared", "Key_Shared"})
    void delayedMessageIsOvertakenAndArrivesWhenDue(SubscriptionType type) throws Exception {
        var consumer = consumer(type).subscribe();
        var producer = producer().create();
        long due = System.currentTimeMillis() + 4000;
        producer.newMessage().deliverAt(due).value("delayed").sendAsync();
        producer.send("immediate");
        expect(consumer, List.of("immediate", "delayed"));
        // The bound allows for the 1 s tick of Pulsar's delivery timer, and for rounding.
        long early = due - System.currentTimeMillis();
        assertTrue(early <= 1500, "delivered " + early + " ms early");
    }

    @Test
    void exclusiveSubscriptionIgnoresTheDelay() throws Exception {
        var consumer = consumer().subscribe();
        producer().create().newMessage().deliverAfter(1, HOURS).value("delayed").send();
        expectOnly(consumer, List.of("delayed"));
    }
}
