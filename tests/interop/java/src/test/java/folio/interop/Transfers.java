package folio.interop;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.PulsarClientException.TransactionConflictException;
import org.apache.pulsar.client.api.transaction.Transaction;

/**
 * Moves money between accounts in transactions, while {@code ci/cluster transfers} kills brokers.
 *
 * <p>The argument is the service URL. The broker must deduplicate, or a send that is repeated after a reconnection
 * is stored twice in its transaction. The program answers each line of standard input with the number of commits
 * so far. At the end of standard input, it finishes the remaining transfers, audits the accounts, and exits with
 * code 1 if the audit fails.
 */
final class Transfers {
    /** The first topic's messages are batched. */
    private static final List<String> INPUTS = List.of("transfers-0", "transfers-1");

    private static final List<String> BOOKS = List.of("accounts-0", "accounts-1", "accounts-2", "accounts-3");
    private static final int ACCOUNTS = 20;
    private static final int WORKERS = 6;
    private static final int MAX_BACKLOG = 60;
    /** A takeover outlasts the first timeout, but usually not the second. */
    private static final int[] TIMEOUT_SECONDS = {2, 10};

    private static final int OPERATION_SECONDS = 15;
    private static final int PATIENCE_SECONDS = 120;

    /** An input. Its number determines its content. */
    private record Transfer(int number) {
        int from() {
            return number % ACCOUNTS;
        }

        int to() {
            return (from() + 1 + number / ACCOUNTS % (ACCOUNTS - 1)) % ACCOUNTS;
        }

        int amount() {
            return 1 + number % 97;
        }

        List<Posting> postings(String transaction) {
            return List.of(
                    new Posting(number, from(), -amount(), transaction),
                    new Posting(number, to(), amount(), transaction));
        }
    }

    /** A debit or a credit, with the transaction that wrote it. */
    private record Posting(int transfer, int account, int amount, String transaction) {
        static Posting parse(String text) {
            String[] fields = text.split(" ");
            return new Posting(
                    Integer.parseInt(fields[0]), Integer.parseInt(fields[1]), Integer.parseInt(fields[2]), fields[3]);
        }

        String text() {
            return transfer + " " + account + " " + amount + " " + transaction;
        }
    }

    private final String url;
    private final AtomicInteger inputs = new AtomicInteger();
    /** The transactions whose commit succeeded, each with its input. */
    private final Map<String, Transfer> committed = new ConcurrentHashMap<>();
    /** The transactions whose abort succeeded. */
    private final Set<String> aborted = ConcurrentHashMap.newKeySet();

    private final Map<String, Integer> failures = new ConcurrentHashMap<>();
    /** What readers received during the run. */
    private final Set<Posting> observed = ConcurrentHashMap.newKeySet();

    private final Set<Integer> finished = ConcurrentHashMap.newKeySet();
    private volatile boolean isFeeding = true;
    private volatile boolean isWorking = true;

    private Transfers(String url) {
        this.url = url;
    }

    public static void main(String[] arguments) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> exit(error));
        try {
            new Transfers(arguments[0]).run();
        } catch (Exception | AssertionError error) {
            exit(error);
        }
        System.exit(0);
    }

    private static void exit(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private void run() throws Exception {
        PulsarClient client = connect();
        for (String book : BOOKS) {
            // This subscription retains the postings for the audit.
            client.newConsumer().topic(book).subscriptionName("audit").subscribe().close();
            reader(client, book).readerListener((reader, message) -> observe(message)).create();
        }
        List<Thread> workers = new ArrayList<>();
        for (int index = 0; index < WORKERS; index++) {
            var worker = new Worker(connect());
            workers.add(start(worker::run));
        }
        List<Producer<String>> producers = producers(client, INPUTS);
        Thread feeder = start(() -> feed(producers));

        for (int next; (next = System.in.read()) >= 0; ) {
            if (next == '\n') {
                System.out.println(committed.size());
            }
        }
        isFeeding = false;
        feeder.join();
        waitUntil(() -> finished.size() == inputs.get(), () -> "the postings of the inputs " + unfinished());
        isWorking = false;
        for (Thread worker : workers) {
            worker.join();
        }
        audit(connect());
        System.out.printf(
                "%d inputs, %d confirmed commits, %d confirmed aborts, failures: %s%n",
                inputs.get(), committed.size(), aborted.size(), new TreeMap<>(failures));
    }

    private void observe(Message<String> message) {
        var posting = Posting.parse(message.getValue());
        observed.add(posting);
        finished.add(posting.transfer());
    }

    private List<Integer> unfinished() {
        return IntStream.range(0, inputs.get())
                .filter(number -> !finished.contains(number))
                .boxed()
                .toList();
    }

    private Void feed(List<Producer<String>> producers) throws Exception {
        while (isFeeding) {
            if (inputs.get() - finished.size() >= MAX_BACKLOG) {
                Thread.sleep(10);
                continue;
            }
            for (int index = 0; index < 10; index++) {
                int number = inputs.getAndIncrement();
                producers.get(number % producers.size()).sendAsync(Integer.toString(number));
            }
        }
        return null;
    }

    private final class Worker {
        private final PulsarClient client;
        private final Consumer<String> consumer;
        private final List<Producer<String>> books;

        Worker(PulsarClient client) throws PulsarClientException {
            this.client = client;
            books = producers(client, BOOKS);
            consumer = client.newConsumer(Schema.STRING)
                    .topics(INPUTS)
                    .subscriptionName("workers")
                    .subscriptionType(SubscriptionType.Shared)
                    .enableBatchIndexAcknowledgment(true)
                    .negativeAckRedeliveryDelay(200, MILLISECONDS)
                    .receiverQueueSize(5)
                    .subscribe();
        }

        Void run() throws Exception {
            while (isWorking) {
                Message<String> input = consumer.receive(100, MILLISECONDS);
                if (input != null) {
                    process(input);
                }
            }
            return null;
        }

        private void process(Message<String> input) throws InterruptedException {
            var random = ThreadLocalRandom.current();
            var transfer = new Transfer(Integer.parseInt(input.getValue()));
            Transaction transaction = null;
            boolean isHeld = false;
            try {
                int timeout = TIMEOUT_SECONDS[random.nextInt(TIMEOUT_SECONDS.length)];
                transaction = await(client.newTransaction()
                        .withTransactionTimeout(timeout, SECONDS)
                        .build());
                List<CompletableFuture<MessageId>> sends = new ArrayList<>();
                for (Posting posting : transfer.postings(id(transaction))) {
                    var book = books.get(posting.account() % books.size());
                    sends.add(book.newMessage(transaction).value(posting.text()).sendAsync());
                }
                await(consumer.acknowledgeAsync(input.getMessageId(), transaction));
                isHeld = true;
                for (var send : sends) {
                    await(send);
                }
                if (random.nextInt(10) > 0) {
                    await(transaction.commit());
                    committed.put(id(transaction), transfer);
                    return;
                }
            } catch (ExecutionException | TimeoutException error) {
                Throwable cause = count(error);
                // The broker must redeliver a held input by itself if the holder does not commit.
                if (!isHeld && !(cause instanceof TransactionConflictException)) {
                    consumer.negativeAcknowledge(input);
                }
            }
            if (transaction != null) {
                try {
                    await(transaction.abort());
                    aborted.add(id(transaction));
                } catch (ExecutionException | TimeoutException error) {
                    count(error);
                }
            }
        }
    }

    /** Counts a failure by the class of its cause, and returns the cause. */
    private Throwable count(Exception error) {
        Throwable cause = error instanceof ExecutionException ? error.getCause() : error;
        failures.merge(cause.getClass().getSimpleName(), 1, Integer::sum);
        return cause;
    }

    /** Reads the accounts from the start, and compares them with the inputs and with the brokers' responses. */
    private void audit(PulsarClient client) throws Exception {
        Map<Integer, List<Posting>> byTransfer = new HashMap<>();
        Set<Posting> stored = new HashSet<>();
        long total = 0;
        for (String book : BOOKS) {
            // The marker is delivered only when every transaction before it has ended.
            client.newProducer(Schema.STRING).topic(book).create().send(new Posting(-1, 0, 0, "end").text());
            Reader<String> reader = reader(client, book).create();
            while (true) {
                Message<String> message = reader.readNext(PATIENCE_SECONDS, SECONDS);
                check(message != null, () -> "the reader of " + book + " is blocked");
                var posting = Posting.parse(message.getValue());
                stored.add(posting);
                if (posting.transfer() < 0) {
                    break;
                }
                check(!aborted.contains(posting.transaction()), () -> posting + " was aborted");
                byTransfer.computeIfAbsent(posting.transfer(), key -> new ArrayList<>()).add(posting);
                total += posting.amount();
            }
        }
        long change = total;
        check(change == 0, () -> "the total changed by " + change);
        for (int number = 0; number < inputs.get(); number++) {
            var transfer = new Transfer(number);
            List<Posting> found = byTransfer.getOrDefault(number, List.of());
            check(
                    found.size() == 2 && found.containsAll(transfer.postings(found.get(0).transaction())),
                    () -> transfer + " has the postings " + found);
        }
        committed.forEach((id, transfer) ->
                check(stored.containsAll(transfer.postings(id)), () -> "the commit of " + id + " was lost"));
        waitUntil(() -> observed.containsAll(stored), () -> "the readers to receive every posting");
        observed.forEach(posting -> check(stored.contains(posting), () -> "a reader received uncommitted " + posting));
    }

    private PulsarClient connect() throws PulsarClientException {
        return PulsarClient.builder()
                .serviceUrl(url)
                .enableTransaction(true)
                .ioThreads(1)
                .listenerThreads(1)
                .operationTimeout(OPERATION_SECONDS, SECONDS)
                .maxBackoffInterval(500, MILLISECONDS)
                .build();
    }

    /** Creates a producer for each topic. Only the first one batches. */
    private static List<Producer<String>> producers(PulsarClient client, List<String> topics)
            throws PulsarClientException {
        List<Producer<String>> producers = new ArrayList<>();
        for (String topic : topics) {
            producers.add(client.newProducer(Schema.STRING)
                    .topic(topic)
                    .enableBatching(producers.isEmpty())
                    .sendTimeout(0, SECONDS)
                    .create());
        }
        return producers;
    }

    private static ReaderBuilder<String> reader(PulsarClient client, String topic) {
        return client.newReader(Schema.STRING).topic(topic).startMessageId(MessageId.earliest);
    }

    private static String id(Transaction transaction) {
        return transaction.getTxnID().toString();
    }

    private static Thread start(Callable<Void> task) {
        var thread = new Thread(() -> {
            try {
                task.call();
            } catch (Exception error) {
                exit(error);
            }
        });
        thread.start();
        return thread;
    }

    private static <T> T await(CompletableFuture<T> future)
            throws ExecutionException, InterruptedException, TimeoutException {
        return future.get(OPERATION_SECONDS, SECONDS);
    }

    private static void waitUntil(Supplier<Boolean> condition, Supplier<String> what) throws InterruptedException {
        long deadline = System.nanoTime() + SECONDS.toNanos(PATIENCE_SECONDS);
        while (!condition.get()) {
            check(System.nanoTime() < deadline, () -> "timed out waiting for " + what.get());
            Thread.sleep(50);
        }
    }

    private static void check(boolean condition, Supplier<String> failure) {
        if (!condition) {
            throw new AssertionError(failure.get());
        }
    }
}
