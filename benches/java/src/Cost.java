package folio.benches;

/** The CPU time of the whole process, and the wall time, that a number of operations took. */
public record Cost(long operations, long cpuNanos, long wallNanos) {
    /** Returns the cost of {@code operations} operations that ran between two marks. */
    public static Cost between(Mark start, Mark end, long operations) {
        return new Cost(operations, end.cpuNanos() - start.cpuNanos(), end.wallNanos() - start.wallNanos());
    }

    Cost plus(Cost other) {
        return new Cost(operations + other.operations, cpuNanos + other.cpuNanos, wallNanos + other.wallNanos);
    }
}
