package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Queues, which Starlight maps to a Shared subscription that starts at the earliest message. */
class QueueTest extends JmsCase {
    @Test
    void firstConsumerReceivesEarlierMessages() throws Exception {
        Queue queue = session.createQueue("orders");
        send(session, queue, numbered(0, 5));

        assertEquals(numbered(0, 5), receive(session.createConsumer(queue), 5));
        awaitEmptyBacklog("orders");
    }

    @Test
    void unacknowledgedMessagesGoToTheNextConsumer() throws Exception {
        Queue queue = session.createQueue("orders");
        send(session, queue, numbered(0, 3));
        try (Session manual = connection.createSession(Session.CLIENT_ACKNOWLEDGE)) {
            MessageConsumer consumer = manual.createConsumer(queue);
            next(consumer).acknowledge();
            assertEquals(numbered(1, 3), receive(consumer, 2));
        }

        assertEquals(numbered(1, 3), receive(session.createConsumer(queue), 2));
    }

    @Test
    void recoverRedelivers() throws Exception {
        Queue queue = session.createQueue("orders");
        send(session, queue, List.of("order"));
        Session manual = connection.createSession(Session.CLIENT_ACKNOWLEDGE);
        MessageConsumer consumer = manual.createConsumer(queue);
        assertEquals(List.of("order"), receive(consumer, 1));

        manual.recover();
        Message again = next(consumer);
        assertEquals("order", again.getBody(String.class));
        assertTrue(again.getJMSRedelivered());
    }

    @Test
    void replyArrivesOnATemporaryQueue() throws Exception {
        Queue requests = session.createQueue("requests");
        Queue replies = session.createTemporaryQueue();
        Message request = session.createTextMessage("question");
        request.setJMSReplyTo(replies);
        session.createProducer(requests).send(request);

        send(session, next(session.createConsumer(requests)).getJMSReplyTo(), List.of("answer"));
        assertEquals(List.of("answer"), receive(session.createConsumer(replies), 1));
    }
}
