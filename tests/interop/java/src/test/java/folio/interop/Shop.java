package folio.interop;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.List;
import java.util.StringJoiner;
import java.util.concurrent.CompletableFuture;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.schema.GenericRecord;

/**
 * Publishes and consumes numbered orders, while {@code ci/cluster moves} moves their topic between brokers.
 *
 * <p>The arguments are the topic, the number of keys, and the most messages in a batch. The program answers each
 * command on standard input with one line, and exits with code 1 on any error.
 */
final class Shop {
    private static final int ORDERS_PER_ROUND = 30;
    private static final int ROUND_MILLIS = 100;
    private static final int PATIENCE_SECONDS = 120;

    /** The value of a message. Its number determines its key and its text. */
    static final class Order {
        int number;
        String text;
    }

    private final String topic;
    private final int keys;
    private final int batchMessages;

    private PulsarClient client;
    private Thread publisher;
    private volatile boolean isPublishing;
    /** Every order below this number has a receipt. */
    private volatile int published;

    private Shop(String[] arguments) {
        topic = arguments[0];
        keys = Integer.parseInt(arguments[1]);
        batchMessages = Integer.parseInt(arguments[2]);
    }

    public static void main(String[] arguments) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> exit(error));
        Shop shop = new Shop(arguments);

        try (BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8))) {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                System.out.println(shop.answer(line.split(" ")));
            }
        } catch (Exception | AssertionError error) {
            exit(error);
        }
        System.exit(0);
    }

    private static void exit(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private String answer(String[] command) throws Exception {
        switch (command[0]) {
            case "connect" -> connect(command[1]);
            case "start" -> startPublishing();
            case "stop" -> stopPublishing();
            case "published" -> {
                return Integer.toString(published);
            }
            case "consume" -> {
                return consume(command[1], Integer.parseInt(command[2]), Integer.parseInt(command[3]));
            }
            default -> throw new IllegalArgumentException("unknown command " + command[0]);
        }
        return "done";
    }

    private void connect(String url) throws Exception {
        if (client != null) {
            client.close();
        }
        client = PulsarClient.builder().serviceUrl(url).dnsLookupBind("127.0.0.1", 0).build();
    }

    private void startPublishing() throws Exception {
        Producer<Order> producer = client.newProducer(Schema.AVRO(Order.class))
                .topic(topic)
                .batchingMaxMessages(batchMessages)
                .sendTimeout(0, SECONDS)
                .create();

        isPublishing = true;
        publisher = new Thread(() -> {
            try (producer) {
                while (isPublishing) {
                    publishRound(producer);
                    MILLISECONDS.sleep(ROUND_MILLIS);
                }
            } catch (Exception error) {
                exit(error);
            }
        });
        publisher.start();
    }

    private void stopPublishing() throws InterruptedException {
        isPublishing = false;
        publisher.join();
    }

    private void publishRound(Producer<Order> producer) throws Exception {
        int end = published + ORDERS_PER_ROUND;
        List<CompletableFuture<?>> receipts = new ArrayList<>();
        for (int number = published; number < end; number++) {
            Order order = new Order();
            order.number = number;
            order.text = textOf(number);
            receipts.add(producer.newMessage().key(keyOf(number)).value(order).sendAsync());
        }

        awaitAll(receipts);
        published = end;
    }

    /**
     * Receives until the last order of each key below {@code end} has arrived, and returns NUMBER=ID for each order.
     *
     * <p>Orders from {@code end} on are ignored. The others are acknowledged, except for multiples of {@code keep},
     * if that is not 0.
     */
    private String consume(String subscription, int end, int keep) throws Exception {
        StringJoiner received = new StringJoiner(" ");
        List<CompletableFuture<?>> receipts = new ArrayList<>();
        List<Integer> awaited = new ArrayList<>();
        for (int number = end - keys; number < end; number++) {
            awaited.add(number);
        }

        try (Consumer<GenericRecord> consumer = subscribe(subscription)) {
            while (!awaited.isEmpty()) {
                Message<GenericRecord> message = consumer.receive(PATIENCE_SECONDS, SECONDS);
                if (message == null) {
                    throw new AssertionError(subscription + " did not receive " + awaited);
                }

                int number = verify(message);
                if (number >= end) {
                    continue;
                }

                awaited.remove(Integer.valueOf(number));
                received.add(number + "=" + message.getMessageId());
                if (keep == 0 || number % keep != 0) {
                    receipts.add(consumer.acknowledgeAsync(message));
                }
            }
            awaitAll(receipts);
        }
        return received.toString();
    }

    /** The consumer has no schema of its own, so it can decode only what the broker's registry describes. */
    private Consumer<GenericRecord> subscribe(String subscription) throws Exception {
        return client.newConsumer(Schema.AUTO_CONSUME())
                .topic(topic)
                .subscriptionName(subscription)
                .isAckReceiptEnabled(true)
                .subscribe();
    }

    /** Checks the content of a message, and returns its number. */
    private int verify(Message<GenericRecord> message) {
        GenericRecord order = message.getValue();
        int number = (Integer) order.getField("number");
        if (!textOf(number).equals(order.getField("text")) || !keyOf(number).equals(message.getKey())) {
            throw new AssertionError("order " + number + " has changed");
        }
        return number;
    }

    private String keyOf(int number) {
        return "customer-" + number % keys;
    }

    private static String textOf(int number) {
        return ("order " + number + ";").repeat(1 + number % 20);
    }

    private static void awaitAll(List<CompletableFuture<?>> receipts) throws Exception {
        for (CompletableFuture<?> receipt : receipts) {
            receipt.get(PATIENCE_SECONDS, SECONDS);
        }
    }
}
