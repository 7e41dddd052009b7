package folio.interop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;

import com.datastax.oss.pulsar.jms.PulsarConnectionFactory;
import jakarta.jms.Connection;
import jakarta.jms.Destination;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;

/** Gives each test a namespace, a started connection, and a session that acknowledges automatically. */
@Timeout(120)
abstract class JmsCase {
    private static final long DEADLINE_MILLIS = 30_000;
    private static final String HTTP_URL = System.getenv("PULSAR_HTTP_URL");
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    final String namespace = "public/jms-" + UUID.randomUUID();

    Connection connection;
    Session session;
    private PulsarConnectionFactory factory;

    @BeforeEach
    void connect() throws Exception {
        admin("PUT", "namespaces/" + namespace, "{}");
        factory = new PulsarConnectionFactory(Map.of(
                "brokerServiceUrl", System.getenv("PULSAR_URL"),
                "webServiceUrl", HTTP_URL,
                "enableTransaction", true,
                "jms.systemNamespace", namespace));
        connection = factory.createConnection();
        connection.start();
        session = connection.createSession(Session.AUTO_ACKNOWLEDGE);
    }

    @AfterEach
    void disconnect() {
        factory.close();
    }

    static boolean isFolio() {
        return "folio".equals(System.getenv("SERVER_KIND"));
    }

    /** Sends a request to the admin API, which must succeed, and returns the body of its response. */
    static String admin(String method, String path, String body) throws Exception {
        HttpRequest request = HttpRequest.newBuilder(URI.create(HTTP_URL + "/admin/v2/" + path))
                .header("Content-Type", "application/json")
                .method(method, HttpRequest.BodyPublishers.ofString(body))
                .build();
        HttpResponse<String> response = HTTP.send(request, HttpResponse.BodyHandlers.ofString());
        assertEquals(2, response.statusCode() / 100, () -> method + " " + path + ": " + response.body());
        return response.body();
    }

    /** Returns the admin API's path for a queue or a topic. */
    String path(String destination) {
        return "persistent/" + namespace + "/" + destination;
    }

    /** Waits until the destination's only subscription has no unacknowledged message. */
    void awaitEmptyBacklog(String destination) throws Exception {
        while (!admin("GET", path(destination) + "/stats", "").matches("(?s).*\"msgBacklog\" ?: ?0\\b.*")) {
            Thread.sleep(50);
        }
    }

    static List<String> numbered(int start, int end) {
        return IntStream.range(start, end).mapToObj(number -> "m%02d".formatted(number)).toList();
    }

    static List<String> sorted(List<String> texts) {
        return texts.stream().sorted().toList();
    }

    static void send(Session session, Destination destination, List<String> texts) throws JMSException {
        try (MessageProducer producer = session.createProducer(destination)) {
            for (String text : texts) {
                producer.send(session.createTextMessage(text));
            }
        }
    }

    static Message next(MessageConsumer consumer) throws JMSException {
        Message message = consumer.receive(DEADLINE_MILLIS);
        assertNotNull(message, "no message arrived before the deadline");
        return message;
    }

    static List<String> receive(MessageConsumer consumer, int count) throws JMSException {
        List<String> texts = new ArrayList<>();
        while (texts.size() < count) {
            texts.add(next(consumer).getBody(String.class));
        }
        return texts;
    }
}
