package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Queue;
import jakarta.jms.QueueBrowser;
import jakarta.jms.Session;
import java.util.ArrayList;
import java.util.Enumeration;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Queue browsers, which peek at the queue's subscription to find where their reader must start. */
class BrowserTest extends JmsCase {
    private List<String> browse(Queue queue) throws JMSException {
        List<String> texts = new ArrayList<>();
        try (QueueBrowser browser = session.createBrowser(queue)) {
            Enumeration<?> messages = browser.getEnumeration();
            while (messages.hasMoreElements()) {
                texts.add(((Message) messages.nextElement()).getBody(String.class));
            }
        }
        return texts;
    }

    @Test
    void showsAllMessagesOfAQueueThatHasHadNoConsumer() throws Exception {
        Queue queue = session.createQueue("orders");
        send(session, queue, numbered(0, 20));

        assertEquals(numbered(0, 20), browse(queue));
        assertEquals(numbered(0, 20), receive(session.createConsumer(queue), 20));
    }

    @Test
    void showsTheMessagesOfAllPartitions() throws Exception {
        admin("PUT", path("orders") + "/partitions", "3");
        Queue queue = session.createQueue("orders");
        send(session, queue, numbered(0, 20));

        assertEquals(numbered(0, 20), sorted(browse(queue)));
    }

    @Test
    void startsAtTheFirstUnacknowledgedMessage() throws Exception {
        Queue queue = session.createQueue("orders");
        send(session, queue, numbered(0, 5));
        try (Session transacted = connection.createSession(Session.SESSION_TRANSACTED)) {
            MessageConsumer consumer = transacted.createConsumer(queue);
            assertEquals(numbered(0, 2), receive(consumer, 2));
            transacted.commit();
        }

        assertEquals(numbered(2, 5), browse(queue));
    }

    /** The properties do not fit into the headers of the peek's response. */
    @Test
    void showsAnOnlyMessageWithLargeProperties() throws Exception {
        assumeTrue(isFolio(), "Pulsar's peek fails");
        Queue queue = session.createQueue("orders");
        session.createConsumer(queue).close();
        Message message = session.createTextMessage("order");
        message.setStringProperty("trace", "x".repeat(10_000));
        session.createProducer(queue).send(message);

        // The start's ID decides only if the reader has not yet received the message.
        for (int attempt = 0; attempt < 50; attempt++) {
            assertEquals(List.of("order"), browse(queue));
        }
    }

    @Test
    void failsIfTheSubscriptionMayNotBeCreated() throws Exception {
        String disabled = "{\"allowAutoSubscriptionCreation\": false}";
        admin("POST", "namespaces/" + namespace + "/autoSubscriptionCreation", disabled);
        Queue queue = session.createQueue("orders");
        send(session, queue, numbered(0, 3));

        String error = assertThrows(JMSException.class, () -> browse(queue)).getMessage();
        assertTrue(error.contains("automatic subscription creation is disabled"), error);
    }
}
