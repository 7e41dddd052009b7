package folio.benches;

import static java.lang.foreign.ValueLayout.ADDRESS;
import static java.lang.foreign.ValueLayout.JAVA_INT;
import static java.lang.foreign.ValueLayout.JAVA_LONG;

import java.lang.foreign.Arena;
import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.MemorySegment;
import java.lang.invoke.MethodHandle;

/**
 * A snapshot of the process's CPU time and the monotonic clock.
 *
 * <p>The CPU time includes the collector's and the compiler's threads. It comes from the same clock as the ratio
 * runner's, because the JDK's own counts in steps of 10 ms.
 */
public record Mark(long cpuNanos, long wallNanos) {
    /** The ID of the clock on Linux. */
    private static final int CLOCK_PROCESS_CPUTIME_ID = 2;

    @SuppressWarnings("restricted")
    private static final MethodHandle CLOCK_GETTIME = Linker.nativeLinker().downcallHandle(
            Linker.nativeLinker().defaultLookup().findOrThrow("clock_gettime"),
            FunctionDescriptor.of(JAVA_INT, JAVA_INT, ADDRESS));

    /** Takes a snapshot. */
    public static Mark now() {
        try (Arena arena = Arena.ofConfined()) {
            MemorySegment time = arena.allocate(JAVA_LONG, 2);
            Harness.check((int) CLOCK_GETTIME.invokeExact(CLOCK_PROCESS_CPUTIME_ID, time) == 0, "clock_gettime failed");
            long cpuNanos = time.getAtIndex(JAVA_LONG, 0) * 1_000_000_000 + time.getAtIndex(JAVA_LONG, 1);
            return new Mark(cpuNanos, System.nanoTime());
        } catch (Throwable failure) {
            throw new IllegalStateException("cannot read the process's CPU time", failure);
        }
    }
}
