//! Random sequences of a channel's operations, against a model of its guarantees.

use std::collections::BTreeSet;
use std::time::Duration;

use folio_executor::{Batch, Flush, TryRecvError, channel};
use folio_sync::test_util::{ManualClock, ManualTimers};
use proptest::prelude::*;

const MAX_WEIGHT: u64 = 10;
const DELAY: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
struct Task {
    id: usize,
    weight: u64,
}

#[derive(Clone, Debug)]
enum Operation {
    Submit { producer: usize, count: usize, weight: u64 },
    Receive,
    DropBatch(prop::sample::Index),
    Flush,
    PassDelay,
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        3 => (0..3_usize, 1..12_usize, 0..13_u64)
            .prop_map(|(producer, count, weight)| Operation::Submit { producer, count, weight }),
        4 => Just(Operation::Receive),
        3 => any::<prop::sample::Index>().prop_map(Operation::DropBatch),
        1 => Just(Operation::Flush),
        1 => Just(Operation::PassDelay),
    ]
}

/// What the consumer has seen.
#[derive(Default)]
struct Model {
    max_items: usize,
    next_id: usize,
    /// The accepted tasks whose batches have not been dropped.
    unfinished: BTreeSet<usize>,
    last_received: Option<usize>,
    batches: Vec<Batch<Task>>,
    /// Each flush, with the ID of the first task after it.
    flushes: Vec<(Flush, usize)>,
}

impl Model {
    fn receive(&mut self, batch: Batch<Task>) {
        assert!((1..=self.max_items).contains(&batch.len()));
        assert!(
            batch.len() == 1 || batch.iter().map(|task| task.weight).sum::<u64>() <= MAX_WEIGHT,
            "{batch:?}"
        );
        for task in &batch {
            assert!(self.last_received.replace(task.id) < Some(task.id), "{task:?} is out of order");
        }
        self.batches.push(batch);
    }

    fn drop_batch(&mut self, index: usize) {
        for task in self.batches.swap_remove(index) {
            assert!(self.unfinished.remove(&task.id), "{task:?} was received twice");
        }
    }

    fn check_flushes(&self) {
        for (flush, end) in &self.flushes {
            match self.unfinished.first() {
                Some(oldest) if oldest < end => assert!(!flush.is_done(), "task {oldest} is unfinished"),
                _ => assert!(flush.is_done()),
            }
        }
    }
}

proptest! {
    #[test]
    fn tasks_arrive_once_in_order_within_the_limits_and_before_their_flushes(
        max_items in 1..9_usize,
        max_queued in 1..64_usize,
        has_delay: bool,
        operations in prop::collection::vec(operation(), 0..80),
    ) {
        let timers = ManualTimers::new(&ManualClock::new());
        let builder = channel().weigh(|task: &Task| task.weight).max_weight(MAX_WEIGHT).timers(timers.clone());
        let builder = builder.max_delay(if has_delay { DELAY } else { Duration::ZERO });
        let (sender, mut receiver) = builder.max_items(max_items).max_queued(max_queued).open().unwrap();
        let senders = [sender.clone(), sender.clone(), sender.clone()];
        let mut model = Model { max_items, ..Model::default() };

        for operation in operations {
            match operation {
                Operation::Submit { producer, count, weight } => {
                    for _ in 0..count {
                        let task = Task { id: model.next_id, weight };
                        if senders[producer].submit(task).is_ok() {
                            model.unfinished.insert(task.id);
                            model.next_id += 1;
                        }
                    }
                }
                Operation::Receive => match receiver.try_recv() {
                    Ok(batch) => model.receive(batch),
                    Err(_) => prop_assert!(receiver.queued() == 0 || timers.pending() == 1, "tasks are withheld"),
                },
                Operation::DropBatch(index) if !model.batches.is_empty() => {
                    model.drop_batch(index.index(model.batches.len()));
                }
                Operation::DropBatch(_) => {}
                Operation::Flush => model.flushes.push((sender.flush(), model.next_id)),
                Operation::PassDelay => {
                    timers.advance(DELAY);
                }
            }
            model.check_flushes();
        }

        drop((sender, senders));
        while let Ok(batch) = receiver.try_recv() {
            model.receive(batch);
        }
        while !model.batches.is_empty() {
            model.drop_batch(0);
        }
        model.check_flushes();
        prop_assert_eq!((model.unfinished.len(), receiver.try_recv().err()), (0, Some(TryRecvError::Closed)));
    }
}
