package folio.benches;

/** A benchmark whose state is retained between trials. */
public interface Workload {
    /** Runs at least {@code operations} operations, verifies their results, and returns their cost. */
    Cost run(long operations);
}
