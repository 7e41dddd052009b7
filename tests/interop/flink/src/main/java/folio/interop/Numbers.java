package folio.interop;

import java.util.List;
import java.util.concurrent.CountDownLatch;
import org.apache.flink.api.common.state.ListState;
import org.apache.flink.api.common.state.ListStateDescriptor;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.functions.source.RichParallelSourceFunction;
import org.apache.flink.util.Collector;

/**
 * A source of consecutive numbers, which the test controls through static fields. Needs a parallelism of 2.
 *
 * <p>The first subtask emits the numbers. {@link #forward} can stall the sink's task after a snapshot, so that the sink
 * is not notified of the checkpoint's completion and does not commit. The second subtask delays that completion until
 * the task has stalled.
 */
@SuppressWarnings("deprecation") // The newer source API needs splits, an enumerator and their serializers.
final class Numbers extends RichParallelSourceFunction<String> implements CheckpointedFunction {
    private static final long serialVersionUID = 1;
    private static final CountDownLatch STALLED = new CountDownLatch(1);

    /** The source emits the numbers below this one. */
    static volatile int limit;
    /** If this is not 0, the source emits the numbers below it after the next snapshot, and the sink stalls. */
    static volatile int limitBeforeStall;
    /** The next number to emit. */
    static volatile int next;

    private transient ListState<Integer> state;
    private boolean mustStall;
    private volatile boolean isCancelled;

    @Override
    public void initializeState(FunctionInitializationContext context) throws Exception {
        state = context.getOperatorStateStore().getUnionListState(new ListStateDescriptor<>("next", Integer.class));
        if (isFirst() && context.isRestored()) {
            next = state.get().iterator().next();
        }
    }

    @Override
    public void snapshotState(FunctionSnapshotContext context) throws Exception {
        state.update(isFirst() ? List.of(next) : List.of());
        mustStall = limitBeforeStall != 0;
        if (mustStall && !isFirst()) {
            STALLED.await();
        }
    }

    @Override
    public void run(SourceContext<String> context) throws InterruptedException {
        for (; !isCancelled; Thread.sleep(10)) {
            if (!isFirst()) {
                continue;
            }
            synchronized (context.getCheckpointLock()) {
                while (next < (mustStall ? limitBeforeStall : limit)) {
                    context.collect(Integer.toString(next));
                    next++;
                }
            }
        }
    }

    @Override
    public void cancel() {
        isCancelled = true;
    }

    /** Passes a number on, and then stalls if it is the last one before the stall. Chain this to the sink. */
    static void forward(String number, Collector<String> output) throws InterruptedException {
        output.collect(number);
        if (Integer.parseInt(number) + 1 == limitBeforeStall) {
            STALLED.countDown();
            Thread.sleep(Long.MAX_VALUE);
        }
    }

    private boolean isFirst() {
        return getRuntimeContext().getIndexOfThisSubtask() == 0;
    }
}
