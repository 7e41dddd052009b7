package folio.interop;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.HOURS;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.Callable;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.restartstrategy.RestartStrategies;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.JobManagerOptions;
import org.apache.flink.configuration.RestOptions;
import org.apache.flink.configuration.TaskManagerOptions;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.pulsar.sink.PulsarSink;
import org.apache.flink.connector.pulsar.sink.PulsarSinkOptions;
import org.apache.flink.runtime.execution.ExecutionState;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.streaming.api.environment.CheckpointConfig.ExternalizedCheckpointCleanup;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.PulsarClient;

/**
 * Writes numbers with Flink's exactly-once Pulsar sink, and checks that a consumer reads each exactly once.
 *
 * <p>The arguments are {@code crash} or {@code restore}, and a folder for the checkpoints. {@code crash} halts the
 * JVM with three transactions: one is committed, one is in a completed checkpoint but still open, and one follows that
 * checkpoint. {@code restore} continues from the checkpoint, which commits the second transaction from a new client,
 * and writes the numbers of the third again. The exit code is 1 if a check fails.
 */
public final class ExactlyOnce {
    private static final String URL = System.getenv("PULSAR_URL");
    private static final String HTTP_URL = System.getenv("PULSAR_HTTP_URL");
    private static final String TOPIC = "persistent://public/default/flink-numbers";
    private static final String LOOPBACK = "127.0.0.1";
    // The numbers below these are committed, in the checkpoint, written before the crash, and written in the end.
    private static final int COMMITTED = 1_000;
    private static final int CHECKPOINTED = 2_000;
    private static final int WRITTEN = 3_000;
    private static final int TOTAL = 4_000;
    private static final int PATIENCE_SECONDS = 60;

    private final Path folder;
    private final PulsarAdmin admin;
    private final PulsarClient client;
    private final Consumer<byte[]> consumer;
    private final MiniCluster cluster;
    private final Set<String> received = new HashSet<>();

    private ExactlyOnce(Path folder) throws Exception {
        this.folder = Files.createDirectories(folder);
        admin = PulsarAdmin.builder().serviceHttpUrl(HTTP_URL).build();
        // Pulsar loads its coordinator only when a client with transactions connects.
        client = PulsarClient.builder().serviceUrl(URL).enableTransaction(true).build();
        // This subscription acknowledges nothing, so each run reads from the start.
        consumer = client.newConsumer().topic(TOPIC).subscriptionName("audit").subscribe();
        var configuration = new Configuration()
                .set(JobManagerOptions.BIND_HOST, LOOPBACK)
                .set(TaskManagerOptions.BIND_HOST, LOOPBACK)
                .set(RestOptions.BIND_ADDRESS, LOOPBACK)
                .set(RestOptions.BIND_PORT, "0");
        cluster = new MiniCluster(new MiniClusterConfiguration.Builder()
                .setConfiguration(configuration)
                .setCommonBindAddress(LOOPBACK)
                .setNumSlotsPerTaskManager(2)
                .build());
        cluster.start();
    }

    private void crash() throws Exception {
        var job = submit(SavepointRestoreSettings.none());
        emitUpTo(COMMITTED);
        checkpoint(job);
        receiveUpTo(COMMITTED);
        emitUpTo(CHECKPOINTED);
        Numbers.limitBeforeStall = WRITTEN;
        Files.writeString(folder.resolve("latest"), checkpoint(job));
        await("the server to have all numbers", () -> admin.topics().getStats(TOPIC).getMsgInCounter() >= WRITTEN);
        assertEquals(2, openTransactions().size());
        assertNothingArrives();
    }

    private void restore() throws Exception {
        receiveUpTo(COMMITTED);
        assertNothingArrives();
        var open = openTransactions();
        assertEquals(2, open.size());

        var job = submit(SavepointRestoreSettings.forPath(Files.readString(folder.resolve("latest"))));
        assertEquals(CHECKPOINTED, Numbers.next);
        receiveUpTo(CHECKPOINTED);
        emitUpTo(TOTAL);
        checkpoint(job);

        // No checkpoint has the third transaction, so it withholds the rest until the sink's timeout of 3 hours.
        await("the sink to commit", () -> openTransactions().size() == 1);
        var abandoned = openTransactions().iterator().next();
        assertEquals(true, open.contains(abandoned));
        assertNothingArrives();
        abort(abandoned);
        receiveUpTo(TOTAL);
        try (var producer = client.newProducer().topic(TOPIC).create()) {
            producer.send("end".getBytes(UTF_8));
        }
        assertEquals("end", receive(PATIENCE_SECONDS));
    }

    /** Starts the job, and waits until its tasks are running. */
    @SuppressWarnings("deprecation") // See Numbers.
    private JobID submit(SavepointRestoreSettings restore) throws Exception {
        var environment = new StreamExecutionEnvironment().setParallelism(2);
        environment.setRestartStrategy(RestartStrategies.noRestart());
        // Only the test triggers checkpoints.
        var checkpoints = environment.enableCheckpointing(HOURS.toMillis(1)).getCheckpointConfig();
        checkpoints.setMinPauseBetweenCheckpoints(HOURS.toMillis(1));
        checkpoints.setCheckpointStorage(folder.toUri());
        checkpoints.setExternalizedCheckpointCleanup(ExternalizedCheckpointCleanup.RETAIN_ON_CANCELLATION);
        var sink = PulsarSink.<String>builder()
                .setServiceUrl(URL)
                .setTopics(TOPIC)
                .setSerializationSchema(new SimpleStringSchema())
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                // The connector's client can label a batch wrongly, so Folio refuses its batches in transactions.
                .setConfig(PulsarSinkOptions.PULSAR_BATCHING_ENABLED, false)
                .build();
        environment.addSource(new Numbers()).uid("numbers")
                .flatMap(Numbers::forward).returns(String.class).startNewChain()
                .sinkTo(sink).uid("sink");
        var graph = environment.getStreamGraph().getJobGraph();
        graph.setSavepointRestoreSettings(restore);
        var job = cluster.submitJob(graph).get(PATIENCE_SECONDS, SECONDS).getJobID();
        await("the job to run", () -> {
            int tasks = 0;
            for (var task : cluster.getExecutionGraph(job).get().getAllExecutionVertices()) {
                if (task.getExecutionState() != ExecutionState.RUNNING) {
                    return false;
                }
                tasks++;
            }
            return tasks > 0;
        });
        return job;
    }

    private static void emitUpTo(int limit) throws Exception {
        Numbers.limit = limit;
        await("the source to reach " + limit, () -> Numbers.next == limit);
    }

    /** Completes a checkpoint, and returns its location. */
    private String checkpoint(JobID job) throws Exception {
        return cluster.triggerCheckpoint(job).get(PATIENCE_SECONDS, SECONDS);
    }

    /** Receives the missing numbers below {@code limit}. The client may reorder the first sends of a transaction. */
    private void receiveUpTo(int limit) throws Exception {
        while (received.size() < limit) {
            var number = receive(PATIENCE_SECONDS);
            if (number == null || Integer.parseInt(number) >= limit || !received.add(number)) {
                throw new AssertionError("found " + number + " after " + received.size() + " numbers below " + limit);
            }
        }
    }

    private void assertNothingArrives() throws Exception {
        assertEquals(null, receive(1));
    }

    private String receive(int seconds) throws Exception {
        var message = consumer.receive(seconds, SECONDS);
        return message == null ? null : new String(message.getData(), UTF_8);
    }

    /** Returns the IDs of the open transactions, in the form {@code (most,least)}. */
    private Set<String> openTransactions() throws Exception {
        return new HashSet<>(admin.transactions().getSlowTransactions(0, MILLISECONDS).keySet());
    }

    /** Aborts a transaction as an operator would. The connector's version of the admin client has no such method. */
    private static void abort(String id) throws Exception {
        var path = id.substring(1, id.length() - 1).replace(',', '/');
        var request = HttpRequest.newBuilder(URI.create(HTTP_URL + "/admin/v3/transactions/abortTransaction/" + path))
                .version(HttpClient.Version.HTTP_1_1)
                .header("Content-Type", "application/json")
                .POST(HttpRequest.BodyPublishers.noBody())
                .build();
        assertEquals(204, HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofString()).statusCode());
    }

    private static void await(String what, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + SECONDS.toNanos(PATIENCE_SECONDS);
        while (!condition.call()) {
            if (System.nanoTime() > deadline) {
                throw new AssertionError("timed out waiting for " + what);
            }
            Thread.sleep(50);
        }
    }

    private static void assertEquals(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", found " + actual);
        }
    }

    public static void main(String[] arguments) {
        try {
            var test = new ExactlyOnce(Path.of(arguments[1]));
            switch (arguments[0]) {
                case "crash" -> test.crash();
                case "restore" -> test.restore();
                default -> throw new IllegalArgumentException("expected crash or restore, found " + arguments[0]);
            }
        } catch (Exception | AssertionError failure) {
            failure.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        // Neither the sink nor its client may close.
        Runtime.getRuntime().halt(0);
    }
}
