package folio.interop;

import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.apache.pulsar.client.api.*;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;

/** Gives each test its own client and topic name, and helpers that wait with a deadline. */
abstract class InteropCase {
    /** How long a test waits for something that must happen. */
    static final int DEADLINE_SECONDS = 20;

    final String topic = "persistent://public/default/java-" + UUID.randomUUID();
    PulsarClient client;
    private final List<PulsarClient> clients = new ArrayList<>();

    @BeforeAll
    static void requireAddresses() {
        Server.serviceUrl();
        Server.httpUrl();
    }

    @BeforeEach
    void openClient() throws Exception {
        client = newClient();
    }

    @AfterEach
    void closeClients() {
        // A blocking close would add the 2 s that the client takes to stop its threads to every test.
        clients.forEach(PulsarClient::closeAsync);
    }

    /** Returns a client with its own connections. It is closed after the test. */
    PulsarClient newClient() throws Exception {
        PulsarClient opened = clientBuilder().build();
        clients.add(opened);
        return opened;
    }

    ClientBuilder clientBuilder() {
        return PulsarClient.builder().serviceUrl(Server.serviceUrl()).ioThreads(1).listenerThreads(1);
    }

    void createPartitions(int count) throws Exception {
        Server.update("PUT", topic, "partitions", Integer.toString(count));
    }

    void compact() throws Exception {
        Server.update("PUT", topic, "compaction", "");
        eventually("the compaction has succeeded", () -> Server.topicRequest("GET", topic, "compaction", "")
                .body()
                .contains("SUCCESS"));
    }

    String partition(int index) {
        return topic + "-partition-" + index;
    }

    /** Configures a producer that writes one entry per message. */
    ProducerBuilder<String> producer() {
        return client.newProducer(Schema.STRING).topic(topic).enableBatching(false);
    }

    /** Configures a producer that holds its batch until it is flushed. */
    ProducerBuilder<String> batchingProducer() {
        return producer().enableBatching(true).batchingMaxPublishDelay(1, HOURS);
    }

    /** Configures a consumer that starts at the earliest message and sends each ack at once. */
    ConsumerBuilder<String> consumer() {
        return client.newConsumer(Schema.STRING)
                .topic(topic)
                .subscriptionName("sub")
                .subscriptionInitialPosition(SubscriptionInitialPosition.Earliest)
                .acknowledgmentGroupTime(0, MILLISECONDS);
    }

    ConsumerBuilder<String> consumer(SubscriptionType type) {
        return consumer().subscriptionType(type);
    }

    ReaderBuilder<String> reader() {
        return client.newReader(Schema.STRING).topic(topic);
    }

    /** Returns the values {@code m<from>} up to, but excluding, {@code m<to>}. */
    static List<String> numbered(int from, int to) {
        return IntStream.range(from, to).mapToObj(i -> "m" + i).toList();
    }

    /** Sends the values, flushes, and returns their ids. A batching producer writes them as one batch. */
    static List<MessageId> send(Producer<String> producer, List<String> values) throws Exception {
        var pending = values.stream().map(producer::sendAsync).toList();
        producer.flush();
        List<MessageId> ids = new ArrayList<>();
        for (var id : pending) {
            ids.add(await(id));
        }
        return ids;
    }

    static <T> Message<T> receive(Consumer<T> consumer) throws Exception {
        Message<T> message = consumer.receive(DEADLINE_SECONDS, SECONDS);
        assertNotNull(message, "no message arrived before the deadline");
        return message;
    }

    static <T> List<Message<T>> receive(Consumer<T> consumer, int count) throws Exception {
        List<Message<T>> messages = new ArrayList<>();
        while (messages.size() < count) {
            Message<T> message = consumer.receive(DEADLINE_SECONDS, SECONDS);
            assertNotNull(message, () -> "expected " + count + " messages, received " + values(messages));
            messages.add(message);
        }
        return messages;
    }

    /** Asserts that the consumer's next messages have these values, and returns the messages. */
    static List<Message<String>> expect(Consumer<String> consumer, List<String> expected) throws Exception {
        var messages = receive(consumer, expected.size());
        assertEquals(expected, values(messages));
        return messages;
    }

    /** Asserts that exactly these values are left, by publishing a marker that must follow them. */
    void expectOnly(Consumer<String> consumer, List<String> expected) throws Exception {
        try (var producer = producer().create()) {
            producer.send("end");
        }
        expect(consumer, expected);
        assertEquals("end", receive(consumer).getValue());
    }

    static <T> Message<T> read(Reader<T> reader) throws Exception {
        Message<T> message = reader.readNext(DEADLINE_SECONDS, SECONDS);
        assertNotNull(message, "no message arrived before the deadline");
        return message;
    }

    /** Reads while {@code hasMessageAvailable} is true, and returns the values. */
    static List<String> drain(Reader<String> reader) throws Exception {
        List<String> values = new ArrayList<>();
        while (reader.hasMessageAvailable()) {
            values.add(read(reader).getValue());
        }
        return values;
    }

    static <T> List<T> values(List<Message<T>> messages) {
        return messages.stream().map(Message::getValue).toList();
    }

    static List<String> sorted(List<String> values) {
        return values.stream().sorted().toList();
    }

    /** Returns {@code ledger:entry:batchIndex}, which is comparable across the client's id classes. */
    static String position(MessageId id) {
        var parts = (MessageIdAdv) id;
        return parts.getLedgerId() + ":" + parts.getEntryId() + ":" + parts.getBatchIndex();
    }

    static <T> T await(CompletableFuture<T> future) throws Exception {
        return future.get(DEADLINE_SECONDS, SECONDS);
    }

    /** Polls until the condition holds, and fails at the deadline. */
    static void eventually(String description, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + SECONDS.toNanos(DEADLINE_SECONDS);
        while (!condition.call()) {
            assertTrue(System.nanoTime() < deadline, "timed out waiting until " + description);
            Thread.sleep(10);
        }
    }

    /** Returns a time that is later than every publish so far, and earlier than every later one. */
    static long timeBetweenPublishes() throws Exception {
        long time = System.currentTimeMillis() + 1;
        eventually("the clock advances", () -> System.currentTimeMillis() > time);
        return time;
    }
}
