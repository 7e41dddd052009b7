// BatchingExecutorWrapper is package-private, so this class declares its package.
package org.apache.bookkeeper.mledger.impl;

import static folio.benches.Harness.check;

import folio.benches.Cost;
import folio.benches.Harness;
import folio.benches.Mark;
import folio.benches.Workload;
import io.netty.util.concurrent.DefaultThreadFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLongArray;
import org.apache.bookkeeper.common.util.SingleThreadExecutor;
import org.apache.bookkeeper.mledger.ManagedLedgerConfig;

/**
 * The workload of {@code groups/handover/trial.rs}, on a {@code BatchingExecutorWrapper} that is configured as in a
 * managed ledger with default settings. Starting and ending the threads is not timed.
 */
public final class Handover implements Workload {
    /** The chunk size that {@code ManagedLedgerImpl} uses, where it is private. */
    private static final int QUEUE_CHUNK_SIZE = 512;
    /** The distance between counters, in longs, which prevents false sharing. */
    private static final int PADDING = 16;
    private static final int SPINS = 64;

    private final ThreadFactory threads = new DefaultThreadFactory("handover");
    private final ManagedLedgerConfig defaults = new ManagedLedgerConfig();
    private final int producers;
    /** The maximum number of tasks in flight per producer, or 0 if unbounded. */
    private final long window;

    /** Creates the workload with at most {@code inFlight} tasks in flight in all, or without a bound if it is 0. */
    public Handover(int producers, int inFlight) {
        this.producers = producers;
        this.window = inFlight / producers;
    }

    @Override
    public Cost run(long operations) {
        try {
            return run(Math.ceilDiv(operations, producers), new SingleThreadExecutor(threads));
        } catch (InterruptedException interrupted) {
            throw new IllegalStateException(interrupted);
        }
    }

    private Cost run(long each, SingleThreadExecutor worker) throws InterruptedException {
        Executor batching = new BatchingExecutorWrapper(
                worker,
                QUEUE_CHUNK_SIZE,
                defaults.getAddEntryHandoverMaxBatchItems(),
                defaults.getAddEntryHandoverMaxBatchBytesSize(),
                Harness::fail,
                (task, rejection) -> Harness.fail(rejection));
        Sink sink = new Sink(each * producers, window == 0 ? null : new AtomicLongArray(slot(producers)));
        CountDownLatch ready = new CountDownLatch(producers);
        CompletableFuture<Void> started = new CompletableFuture<>();
        CompletableFuture<Void> measured = new CompletableFuture<>();
        List<Thread> running = new ArrayList<>();
        for (int index = 0; index < producers; index++) {
            int producer = index;
            running.add(threads.newThread(() -> {
                ready.countDown();
                started.join();
                produce(batching, sink, producer, each);
                measured.join();
            }));
        }
        running.forEach(Thread::start);
        ready.await();

        Mark start = Mark.now();
        started.complete(null);
        Mark end = sink.finished.join();

        measured.complete(null);
        for (Thread thread : running) {
            thread.join();
        }
        worker.shutdown();
        // This executor's `awaitTermination` returns false when it has terminated.
        worker.awaitTermination(1, TimeUnit.MINUTES);
        check(worker.isTerminated(), "the worker should stop");
        check(sink.counters[Sink.LEFT] == 0, "each task should run exactly once");
        check(sink.counters[Sink.SUM] == producers * (each * (each - 1) / 2), "the checksum should match");
        return Cost.between(start, end, each * producers);
    }

    private void produce(Executor batching, Sink sink, int producer, long count) {
        long limit = window == 0 ? Long.MAX_VALUE : window;
        for (long sequence = 0; sequence < count; sequence++) {
            if (sequence >= limit) {
                limit = awaitCredit(sink.handled, producer, sequence);
            }
            batching.execute(new Task(sink, producer, sequence, sequence));
        }
    }

    /** Waits until task {@code sequence} is inside the producer's window, and returns the end of the window. */
    private long awaitCredit(AtomicLongArray handled, int producer, long sequence) {
        for (int tries = 0; ; ) {
            long limit = handled.getAcquire(slot(producer)) + window;
            if (sequence < limit) {
                return limit;
            } else if (tries < SPINS) {
                tries++;
                Thread.onSpinWait();
            } else {
                Thread.yield();
            }
        }
    }

    private static int slot(int producer) {
        return (producer + 1) * PADDING;
    }

    /** A task with 24 bytes of fields. */
    private record Task(Sink sink, int producer, long sequence, long value) implements Runnable {
        @Override
        public void run() {
            sink.handle(this);
        }
    }

    /** The task handler, which runs on the worker. */
    private static final class Sink {
        static final int LEFT = PADDING;
        static final int SUM = PADDING + 1;

        final long[] counters = new long[SUM + PADDING];
        /** The number of handled tasks per producer, or null if the producers never wait. */
        final AtomicLongArray handled;
        final CompletableFuture<Mark> finished = new CompletableFuture<>();

        Sink(long tasks, AtomicLongArray handled) {
            counters[LEFT] = tasks;
            this.handled = handled;
        }

        void handle(Task task) {
            counters[SUM] += task.value;
            if (handled != null) {
                handled.setRelease(slot(task.producer), task.sequence + 1);
            }
            if (--counters[LEFT] == 0) {
                finished.complete(Mark.now());
            }
        }
    }
}
