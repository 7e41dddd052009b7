package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;

import jakarta.jms.MessageConsumer;
import jakarta.jms.Topic;
import org.junit.jupiter.api.Test;

/** Topics, whose consumers have non-durable subscriptions unless they ask for a durable one. */
class TopicTest extends JmsCase {
    @Test
    void eachConsumerReceivesTheMessagesAfterItsCreation() throws Exception {
        Topic topic = session.createTopic("prices");
        MessageConsumer early = session.createConsumer(topic);
        send(session, topic, numbered(0, 2));
        MessageConsumer late = session.createConsumer(topic);
        send(session, topic, numbered(2, 4));

        assertEquals(numbered(0, 4), receive(early, 4));
        assertEquals(numbered(2, 4), receive(late, 2));
    }

    @Test
    void durableSubscriptionRetainsMessagesUntilItIsDeleted() throws Exception {
        Topic topic = session.createTopic("prices");
        session.createSharedDurableConsumer(topic, "audit").close();
        send(session, topic, numbered(0, 3));
        try (MessageConsumer consumer = session.createSharedDurableConsumer(topic, "audit")) {
            assertEquals(numbered(0, 3), receive(consumer, 3));
        }

        session.unsubscribe("audit");
        assertEquals("[]", admin("GET", path("prices") + "/subscriptions", ""));
    }
}
