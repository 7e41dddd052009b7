//! Counts allocations: the queue allocates lazily and only in blocks, and frees the blocks after a burst.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests never run in a model, and a failed unwrap fails the test"
)]

#[cfg(not(any(loom, shuttle)))]
mod support;

#[cfg(any(loom, shuttle))]
fn main() {}

#[cfg(not(any(loom, shuttle)))]
fn main() {
    count::allocator_counts_allocations();
    count::queue_allocates_nothing_before_the_first_task();
    count::batch_allocates_nothing();
    count::tasks_allocate_only_queue_blocks();
    count::burst_retains_at_most_three_blocks();
    // Under ThreadSanitizer, every `Arc` leaks its counter.
    if !cfg!(tsan) {
        count::cancelled_calls_are_freed();
        count::steady_channel_allocates_only_queue_blocks();
        count::call_allocates_once();
        count::refused_submit_all_allocates_nothing();
        count::admitting_waiters_allocates_nothing();
        count::batch_that_ends_at_its_weight_has_no_room_for_the_backlog();
        count::channel_retains_few_buffers_after_a_burst();
        count::idle_channel_is_small_after_a_burst();
        count::steady_weighed_batches_allocate_no_buffer();
    }
    println!("allocations: ok");
}

#[cfg(not(any(loom, shuttle)))]
mod count {
    use folio_sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::task::{Context, Waker};

    use folio_executor::{BatchingExecutor, Builder, Call, DEFAULT_BLOCK, OrderedExecutor, channel};
    use folio_sync::test_util::ManualExecutor;
    use folio_sync::test_util::alloc::{Counting, Counts};

    use super::support::{Gate, run_producers, wait_until};

    #[global_allocator]
    static ALLOCATOR: Counting = Counting::system();

    /// An upper bound on the size of a block of 24-byte tasks, including slot states and the block header.
    const BLOCK_BYTES: i64 = (DEFAULT_BLOCK as u64 * (24 + 8) + 64).cast_signed();

    type Task = [u64; 3];

    struct Fixture {
        executor: BatchingExecutor<Task>,
        pool: OrderedExecutor,
        done: Arc<AtomicU64>,
    }

    fn fixture(configure: impl Fn(Builder<Task>) -> Builder<Task>) -> Fixture {
        let pool = OrderedExecutor::builder().threads(1).build().unwrap();
        let done = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&done);
        let builder = BatchingExecutor::builder(move |_: Task| {
            counted.fetch_add(1, Ordering::Release);
        });
        let executor = configure(builder.max_queued(1 << 20)).build(pool.workers()[0].clone()).unwrap();
        Fixture { executor, pool, done }
    }

    impl Fixture {
        /// Submits `tasks` tasks and waits for them. Does not use `flush`, which allocates.
        fn run(&self, tasks: u64) {
            let before = self.done.load(Ordering::Acquire);
            for task in 0..tasks {
                self.executor.submit([task; 3]).unwrap();
            }
            self.wait_until_done(before + tasks);
        }

        /// Joins the worker, so that its deallocations are not counted in the next test.
        fn shut_down(self) {
            drop(self.executor);
            assert!(self.pool.join().unwrap().is_empty());
        }

        fn wait_until_done(&self, tasks: u64) {
            let idle = || self.executor.queued() == 0 && self.pool.workers()[0].depth() == 0;
            wait_until("all have run", || self.done.load(Ordering::Acquire) == tasks && idle());
        }
    }

    pub(super) fn allocator_counts_allocations() {
        let before = Counts::now();
        drop(std::hint::black_box(Box::new(7_u64)));
        assert_eq!((Counts::now() - before).allocations, 1, "the allocator must count a `Box`");
    }

    pub(super) fn queue_allocates_nothing_before_the_first_task() {
        let fixture = fixture(|builder| builder);
        // Let the worker start and allocate the first block of its own job queue.
        Gate::block(&fixture.pool.workers()[0]).open();
        fixture.wait_until_done(0);
        let before = Counts::now();
        assert_eq!((fixture.executor.queued(), fixture.executor.is_closed()), (0, false));
        assert_eq!((Counts::now() - before).allocations, 0, "nothing is allocated before the first task");
        fixture.run(1);
        let first = Counts::now() - before;
        assert_eq!(
            first.allocations, 1,
            "the first task must allocate one block and nothing else: {first:?}"
        );
        assert!(first.allocated_bytes <= BLOCK_BYTES.cast_unsigned(), "{first:?}");
        fixture.run(1);
        assert_eq!((Counts::now() - before).allocations, 1, "the next task fits into the block");
        fixture.executor.close();
        assert!(fixture.executor.submit([0; 3]).is_err());
        fixture.executor.shutdown_now();
        // A shutdown locks mutexes for the first time, which allocates on macOS.
        if cfg!(not(target_vendor = "apple")) {
            assert_eq!((Counts::now() - before).allocations, 1);
        }
        fixture.shut_down();
    }

    /// With one task per batch, only the blocks of the task queue and of the worker's job queue (64 jobs
    /// each) are allocated.
    pub(super) fn batch_allocates_nothing() {
        let fixture = fixture(|builder| builder.max_items(1));
        fixture.run(1_000);
        let batches = fixture.pool.workers()[0].jobs();
        let before = Counts::now();
        fixture.run(10_000);
        let during = Counts::now() - before;
        let batches = fixture.pool.workers()[0].jobs() - batches;
        assert!(batches >= 10_000, "each task has a batch of its own: {batches}");
        let blocks = 10_000 / DEFAULT_BLOCK as u64 + batches / 64;
        assert!(
            during.allocations <= blocks + blocks / 10 + 4,
            "{during:?} in {batches} batches, {blocks} blocks"
        );
    }

    pub(super) fn tasks_allocate_only_queue_blocks() {
        const EACH: u64 = 50_000;
        let fixture = fixture(|builder| builder);
        run_producers(4, |_| (0..EACH).for_each(|task| fixture.executor.submit([task; 3]).unwrap()));
        fixture.wait_until_done(4 * EACH);
        let before = Counts::now();
        let (go, ready) = (Gate::new(), AtomicU64::new(0));
        std::thread::scope(|scope| {
            let threads = [(); 4].map(|()| {
                scope.spawn(|| {
                    ready.fetch_add(1, Ordering::Release);
                    go.wait();
                    for task in 0..EACH {
                        fixture.executor.submit([task; 3]).unwrap();
                    }
                })
            });
            wait_until("all are ready", || ready.load(Ordering::Acquire) == 4);
            let started = Counts::now();
            go.open();
            fixture.wait_until_done(8 * EACH);
            let during = Counts::now() - started;
            let tasks = 4 * EACH;
            assert!(during.allocations * 20 <= tasks, "{} allocations for {tasks} tasks", during.allocations);
            for thread in threads {
                thread.join().unwrap();
            }
        });
        let after = Counts::now() - before;
        assert!(after.live_bytes() <= 2 * BLOCK_BYTES + 4_096, "{after:?}");
        fixture.shut_down();
    }

    pub(super) fn burst_retains_at_most_three_blocks() {
        const BURST: u64 = 1_000_000;
        let fixture = fixture(|builder| builder);
        fixture.run(10);
        let before = Counts::now();
        let gate = Gate::block(&fixture.pool.workers()[0]);
        for task in 0..BURST {
            fixture.executor.submit([task; 3]).unwrap();
        }
        let full = Counts::now() - before;
        assert!(full.live_bytes() > 24 * BURST.cast_signed(), "the burst was queued: {full:?}");
        gate.open();
        drop(gate);
        fixture.wait_until_done(10 + BURST);
        // Blocks are freed as the last batch ends. Run one more task to be sure that it has ended.
        fixture.run(1);
        let after = Counts::now() - before;
        assert!(
            after.live_bytes() <= 3 * BLOCK_BYTES + 4_096,
            "{} bytes are left: {after:?}",
            after.live_bytes()
        );
        let blocks = BURST / DEFAULT_BLOCK as u64;
        assert!(full.allocations <= blocks + blocks / 10 + 8, "{full:?}");
        fixture.shut_down();
    }

    /// Batches of one task are the worst case.
    pub(super) fn steady_channel_allocates_only_queue_blocks() {
        const TASKS: u64 = 100 * DEFAULT_BLOCK as u64;

        let (sender, mut receiver) = channel::<Task>().max_queued(16).open().unwrap();
        let mut run = || {
            for task in 0..TASKS {
                sender.submit([task; 3]).unwrap();
                drop(receiver.try_recv().unwrap());
            }
        };
        run();

        let before = Counts::now();
        run();
        assert_eq!((Counts::now() - before).allocations, TASKS / DEFAULT_BLOCK as u64);
    }

    pub(super) fn batch_that_ends_at_its_weight_has_no_room_for_the_backlog() {
        let (sender, mut receiver) = channel::<Task>()
            .max_queued(200_000)
            .max_items(usize::MAX)
            .weigh(|_| 1)
            .max_weight(10)
            .open()
            .unwrap();
        (0..200_000).for_each(|task| sender.submit([task; 3]).unwrap());

        let before = Counts::now();
        let _batches = [(); 16].map(|()| receiver.try_recv().unwrap());
        let allocated = (Counts::now() - before).allocated_bytes;
        assert!(allocated <= 16 << 10, "16 batches of 10 tasks allocated {allocated} bytes");
    }

    pub(super) fn refused_submit_all_allocates_nothing() {
        let (sender, _receiver) = channel().max_queued(2).open().unwrap();
        sender.submit(0).unwrap();
        let mut tasks: Vec<u64> = (1..100_000).collect();

        let before = Counts::now();
        assert!((0..3).all(|_| sender.submit_all(&mut tasks).is_err()));
        assert_eq!((Counts::now() - before).allocations, 0);
        assert!(tasks.into_iter().eq(2..100_000));
    }

    pub(super) fn admitting_waiters_allocates_nothing() {
        const WAITERS: u64 = 20_000;

        let (sender, mut receiver) = channel().weigh(|_| 1).max_queued_weight(2).open().unwrap();
        sender.submit_all(&mut vec![0, 0]).unwrap();
        let context = &mut Context::from_waker(Waker::noop());
        let mut waiting: Vec<_> = (0..WAITERS).map(|task| Box::pin(sender.submit_async(task))).collect();
        assert!(waiting.iter_mut().all(|waiter| waiter.as_mut().poll(context).is_pending()));

        let before = Counts::now();
        for pair in waiting.chunks_mut(2) {
            assert_eq!(receiver.try_recv().unwrap().len(), 2);
            assert!(pair.iter_mut().all(|waiter| waiter.as_mut().poll(context).is_ready()));
        }

        // That leaves the queue's blocks, and the line as it shrinks.
        let allocated = (Counts::now() - before).allocated_bytes;
        assert!(allocated <= 100 * WAITERS, "{WAITERS} waiters allocated {allocated} bytes");
    }

    pub(super) fn call_allocates_once() {
        const CALLS: u64 = 100 * DEFAULT_BLOCK as u64;

        let (sender, mut receiver) = channel::<Call<u64, u64>>().open().unwrap();
        let context = &mut Context::from_waker(Waker::noop());
        let mut run = || {
            for request in 0..CALLS {
                let mut call = std::pin::pin!(sender.call(request));
                assert!(call.as_mut().poll(context).is_pending());
                receiver.try_recv().unwrap().reply([request]).unwrap();
                assert_eq!(call.poll(context), std::task::Poll::Ready(Ok(request)));
            }
        };
        run();

        let before = Counts::now();
        run();
        let during = Counts::now() - before;
        assert_eq!((during.allocations, during.live_bytes()), (CALLS + CALLS / DEFAULT_BLOCK as u64, 0));
    }

    pub(super) fn channel_retains_few_buffers_after_a_burst() {
        for max_items in [1, 1_024, usize::MAX] {
            let (sender, mut receiver) =
                channel::<Task>().max_queued(200_000).max_items(max_items).open().unwrap();
            let before = Counts::now();
            (0..200_000).for_each(|task| sender.submit([task; 3]).unwrap());
            let batches: Vec<_> = std::iter::from_fn(|| receiver.try_recv().ok()).collect();

            assert_freed_on_cancellation("flushes of batches", || sender.flush());
            drop(batches);
            let retained = (Counts::now() - before).live_bytes();
            assert!(retained <= 320 << 10, "{retained} bytes are left after batches of {max_items}");
        }
    }

    pub(super) fn idle_channel_is_small_after_a_burst() {
        for max_items in [100, 500, 1_024] {
            let before = Counts::now();
            let (sender, mut receiver) = channel().max_items(max_items).open().unwrap();
            (0..1_000).for_each(|_| sender.submit([0_u8; 256]).unwrap());
            while receiver.try_recv().is_ok() {}

            let retained = (Counts::now() - before).live_bytes();
            assert!(retained <= 66_000, "{retained} bytes are left after batches of {max_items}");
        }
    }

    pub(super) fn steady_weighed_batches_allocate_no_buffer() {
        const TASKS: u64 = 1_024;

        let (sender, mut receiver) = channel::<[u8; 176]>().weigh(|_| 1).open().unwrap();
        let mut receive_one_batch = || {
            (0..TASKS).for_each(|_| sender.submit([0; 176]).unwrap());
            let before = Counts::now();
            assert_eq!(receiver.try_recv().unwrap().len() as u64, TASKS);
            (Counts::now() - before).allocations
        };

        // The buffer is retained from the second large batch on.
        let allocations = [(); 10].map(|()| receive_one_batch());
        assert_eq!(allocations[2..], [0; 8]);
    }

    /// The delegate never runs the batch, so every call has to wait.
    pub(super) fn cancelled_calls_are_freed() {
        let worker = ManualExecutor::new();
        let executor = BatchingExecutor::builder(drop).max_queued(1).build(worker.clone()).unwrap();
        executor.submit(0).unwrap();

        assert_freed_on_cancellation("flushes", || executor.flush());
        assert_freed_on_cancellation("submissions", || executor.submit_async(1));
        assert_freed_on_cancellation("reservations", || executor.reserve());
        assert_freed_on_cancellation("finishes", || executor.finish());

        // A finishing executor and its worker keep each other alive until the last batch has run.
        worker.run_all();
    }

    /// Cancels calls one at a time and then all at once, while an earlier call keeps waiting.
    fn assert_freed_on_cancellation<F: Future>(what: &str, call: impl Fn() -> F) {
        const CALLS: usize = 5_000;
        /// The line of callers that wait for capacity retains some empty entries.
        const RETAINED_BYTES: i64 = 16 << 10;

        let start_waiting = || {
            let mut future = Box::pin(call());
            assert!(future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            future
        };
        let _earlier = start_waiting();
        let before = Counts::now();

        for _ in 0..CALLS {
            drop(start_waiting());
        }
        let retained = (Counts::now() - before).live_bytes();
        assert!(retained <= RETAINED_BYTES, "consecutive {what} retain {retained} bytes");

        let calls: Vec<_> = (0..CALLS).map(|_| start_waiting()).collect();
        drop(calls);
        let retained = (Counts::now() - before).live_bytes();
        assert!(retained <= RETAINED_BYTES, "concurrent {what} retain {retained} bytes");
    }
}
