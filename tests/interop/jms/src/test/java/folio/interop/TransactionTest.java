package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;

import jakarta.jms.Destination;
import jakarta.jms.JMSException;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.Topic;
import java.util.List;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** Transacted sessions, which acknowledge what they have received when they commit. */
class TransactionTest extends JmsCase {
    enum Input {
        QUEUE,
        TOPIC,
        SHARED_TOPIC,
        DURABLE_TOPIC
    }

    private Session transacted;

    @BeforeEach
    void openTransactedSession() throws Exception {
        transacted = connection.createSession(Session.SESSION_TRANSACTED);
    }

    private Destination destination(Input input) throws JMSException {
        return input == Input.QUEUE ? session.createQueue("input") : session.createTopic("input");
    }

    private MessageConsumer consume(Input input) throws JMSException {
        Destination destination = destination(input);
        return switch (input) {
            case QUEUE, TOPIC -> transacted.createConsumer(destination);
            case SHARED_TOPIC -> transacted.createSharedConsumer((Topic) destination, "workers");
            case DURABLE_TOPIC -> transacted.createSharedDurableConsumer((Topic) destination, "workers");
        };
    }

    @ParameterizedTest
    @EnumSource
    void commitAcknowledgesTheInputAndPublishesTheOutput(Input input) throws Exception {
        MessageConsumer consumer = consume(input);
        Queue output = session.createQueue("output");
        send(session, destination(input), numbered(0, 3));

        send(transacted, output, receive(consumer, 3));
        transacted.commit();
        assertEquals(numbered(0, 3), receive(session.createConsumer(output), 3));
        awaitEmptyBacklog("input");
    }

    @ParameterizedTest
    @EnumSource
    void rollbackRedeliversTheInputAndDiscardsTheOutput(Input input) throws Exception {
        MessageConsumer consumer = consume(input);
        Queue output = session.createQueue("output");
        send(session, destination(input), List.of("order"));

        assertEquals(List.of("order"), receive(consumer, 1));
        send(transacted, output, List.of("discarded"));
        transacted.rollback();

        assertEquals(List.of("order"), receive(consumer, 1));
        send(transacted, output, List.of("committed"));
        transacted.commit();
        assertEquals(List.of("committed"), receive(session.createConsumer(output), 1));
    }

    @Test
    void sessionCommitsAfterItsTopicConsumerIsClosed() throws Exception {
        MessageConsumer consumer = consume(Input.TOPIC);
        Queue output = session.createQueue("output");
        send(session, destination(Input.TOPIC), List.of("order"));

        send(transacted, output, receive(consumer, 1));
        consumer.close();
        transacted.commit();
        assertEquals(List.of("order"), receive(session.createConsumer(output), 1));
    }
}
