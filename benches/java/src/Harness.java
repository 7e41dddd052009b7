package folio.benches;

import io.netty.util.concurrent.DefaultThreadFactory;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.management.GarbageCollectorMXBean;
import java.lang.management.ManagementFactory;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import org.apache.bookkeeper.mledger.impl.Handover;
import org.apache.bookkeeper.mledger.impl.cache.Caches;

/**
 * Runs trials of Apache Pulsar's classes for the ratio runner, until standard input is closed.
 *
 * <p>A request is a line {@code MIN_MILLIS MAX_MILLIS OPERATIONS WORKLOAD ARGUMENT...}, and its reply is a line
 * {@code OPERATIONS CPU_NANOS WALL_NANOS} of totals. The workload is repeated for at least the minimum time, and then
 * until the collector has run or the maximum time has passed. Consecutive trials therefore span whole collection
 * cycles, and each pays for its garbage.
 *
 * <p>Any failure is printed to standard error and ends the process with code 1.
 */
public final class Harness {
    private final Map<String, Workload> opened = new HashMap<>();

    private Harness() {}

    public static void main(String[] arguments) throws IOException {
        PrintStream replies = System.out;
        // Keep the libraries' logs out of the replies.
        System.setOut(System.err);
        Thread.setDefaultUncaughtExceptionHandler((thread, failure) -> fail(failure));
        Harness harness = new Harness();
        // Netty's object pools are fastest on its own threads, which the broker also uses.
        Executor trials = Executors.newSingleThreadExecutor(new DefaultThreadFactory("trials"));
        BufferedReader requests = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        requests.lines().forEach(request -> trials.execute(() -> replies.println(harness.trial(request))));
        // The runner has exited, perhaps because a trial hangs.
        Runtime.getRuntime().halt(0);
    }

    /** Prints {@code failure} and ends the process. */
    public static void fail(Throwable failure) {
        failure.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    /** Throws an exception with {@code message} unless {@code condition} holds. */
    public static void check(boolean condition, String message) {
        if (!condition) {
            throw new IllegalStateException(message);
        }
    }

    private String trial(String request) {
        String[] fields = request.split(" ", 4);
        long minNanos = Long.parseLong(fields[0]) * 1_000_000;
        long maxNanos = Long.parseLong(fields[1]) * 1_000_000;
        long operations = Long.parseLong(fields[2]);
        Workload workload = opened.computeIfAbsent(fields[3], Harness::open);
        Cost total = new Cost(0, 0, 0);
        long start = System.nanoTime();
        while (true) {
            long collections = collections();
            total = total.plus(workload.run(operations));
            long elapsed = System.nanoTime() - start;
            if (elapsed >= maxNanos || (elapsed >= minNanos && collections() != collections)) {
                return total.operations() + " " + total.cpuNanos() + " " + total.wallNanos();
            }
        }
    }

    private static Workload open(String description) {
        String[] fields = description.split(" ");
        int[] arguments = Arrays.stream(fields).skip(1).mapToInt(Integer::parseInt).toArray();
        return switch (fields[0]) {
            case "handover" -> new Handover(arguments[0], arguments[1]);
            case "tail" -> Caches.tail(arguments[0], arguments[1]);
            case "evict" -> Caches.evict(arguments[0], arguments[1]);
            case "range" -> Caches.range(arguments[0]);
            case "visit" -> Caches.visit(arguments[0]);
            case "get" -> Caches.get(arguments[0]);
            default -> throw new IllegalArgumentException("unknown workload: " + fields[0]);
        };
    }

    private static long collections() {
        return ManagementFactory.getGarbageCollectorMXBeans().stream()
                .mapToLong(GarbageCollectorMXBean::getCollectionCount)
                .sum();
    }
}
