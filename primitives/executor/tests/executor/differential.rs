//! Compares the executor with a reference model after each step of a random sequence.

use std::collections::VecDeque;

use folio_executor::{BatchingExecutor, Builder, Flush};
use folio_sync::RejectReason;
use folio_sync::test_util::ManualExecutor;
use proptest::prelude::*;

use crate::support::Log;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Submit a task of this weight.
    Submit(u64),
    /// Submit this many tasks of this weight with `submit_all`.
    SubmitAll(usize, u64),
    /// The delegate runs its next job.
    Run,
    /// The delegate drops its next job without running it.
    Drop,
    /// The delegate rejects the next job.
    Refuse,
    Flush,
    Close,
    Shutdown,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        60 => (0..6_u64).prop_map(Step::Submit),
        12 => (0..9_usize, 0..4_u64).prop_map(|(tasks, weight)| Step::SubmitAll(tasks, weight)),
        20 => Just(Step::Run),
        2 => Just(Step::Drop),
        3 => Just(Step::Refuse),
        6 => Just(Step::Flush),
        1 => Just(Step::Close),
        1 => Just(Step::Shutdown),
    ];
    prop::collection::vec(step, 0..120)
}

#[derive(Clone, Copy, Debug)]
struct Limits {
    batch_items: usize,
    batch_weight: u64,
    queued: usize,
    queued_weight: u64,
}

fn limits() -> impl Strategy<Value = Limits> {
    (0..6_usize, 0..12_u64, prop_oneof![Just(1_000_usize), 1..12_usize], prop_oneof![Just(0_u64), 1..20_u64])
        .prop_map(|(batch_items, batch_weight, queued, queued_weight)| Limits {
            batch_items,
            batch_weight,
            queued,
            queued_weight,
        })
}

/// A task's number and weight.
type Task = (u32, u64);

/// A reference model of the executor, built on a `VecDeque`.
struct Oracle {
    limits: Limits,
    queue: VecDeque<Task>,
    /// The jobs queued at the delegate. A job is `false` if its tasks have already been rejected.
    jobs: VecDeque<bool>,
    reject_next: bool,
    closed: bool,
    ran: Vec<u32>,
    rejected: Vec<u32>,
    /// For each flush, the number of earlier tasks that are still queued.
    flushes: Vec<usize>,
    /// For each flush, whether an earlier task has been rejected.
    failed_flushes: Vec<bool>,
    has_rejected: bool,
}

impl Oracle {
    fn weight(&self) -> u64 {
        self.queue.iter().map(|task| task.1).sum()
    }

    fn schedule_batch(&mut self) -> bool {
        let accepted = !std::mem::take(&mut self.reject_next);
        if accepted {
            self.jobs.push_back(true);
        }
        accepted
    }

    fn done(&mut self, tasks: usize) {
        for flush in &mut self.flushes {
            *flush = flush.saturating_sub(tasks);
        }
    }

    fn reject_all(&mut self) {
        self.has_rejected |= !self.queue.is_empty();
        for (has_failed, left) in self.failed_flushes.iter_mut().zip(&self.flushes) {
            *has_failed |= *left > 0;
        }

        self.done(self.queue.len());
        self.rejected.extend(self.queue.drain(..).map(|task| task.0));
        // Queued jobs no longer have any tasks to run.
        self.jobs.iter_mut().for_each(|is_live| *is_live = false);
    }

    fn submit(&mut self, task: Task) -> Result<(), RejectReason> {
        if self.closed {
            return Err(RejectReason::Closed);
        }
        if self.is_too_heavy(task.1) || self.queue.len() >= self.limits.queued {
            return Err(RejectReason::Full);
        }
        self.queue.push_back(task);
        if self.queue.len() == 1 && !self.schedule_batch() {
            self.queue.pop_back();
            return Err(RejectReason::Refused);
        }
        Ok(())
    }

    fn is_too_heavy(&self, more: u64) -> bool {
        let max_weight = self.limits.queued_weight;
        max_weight > 0 && self.weight() > 0 && self.weight() + more > max_weight
    }

    /// Leaves the tasks that are not accepted in `tasks`.
    fn submit_all(&mut self, tasks: &mut VecDeque<Task>) -> Result<(), RejectReason> {
        while !tasks.is_empty() {
            if self.closed {
                return Err(RejectReason::Closed);
            }
            let (was_empty, before) = (self.queue.is_empty(), self.queue.len());
            while let Some(task) = tasks.front().copied()
                && !self.is_too_heavy(task.1)
                && self.queue.len() < self.limits.queued
            {
                self.queue.push_back(task);
                tasks.pop_front();
            }
            if self.queue.len() == before {
                return Err(RejectReason::Full);
            }
            if was_empty && !self.schedule_batch() {
                self.reject_all();
            }
        }
        Ok(())
    }

    fn run(&mut self) {
        if self.jobs.pop_front() != Some(true) {
            return;
        }
        let (mut items, mut weight) = (0, 0);
        let max_weight = if self.limits.batch_weight == 0 { u64::MAX } else { self.limits.batch_weight };
        while let Some(&(task, task_weight)) = self.queue.front()
            && items < self.limits.batch_items.max(1)
            && (weight + task_weight <= max_weight || items == 0)
        {
            self.queue.pop_front();
            items += 1;
            weight += task_weight;
            self.ran.push(task);
        }
        self.done(items);
        if !self.queue.is_empty() && !self.schedule_batch() {
            self.reject_all();
        }
    }
}

struct Fixture {
    executor: BatchingExecutor<Task, 4>,
    delegate: ManualExecutor,
    ran: Log<u32>,
    rejected: Log<u32>,
    flushes: Vec<Flush>,
}

fn fixture(limits: Limits) -> Fixture {
    let (delegate, ran, rejected) = (ManualExecutor::new(), Log::new(), Log::new());
    let (recorded, reject_log) = (ran.clone(), rejected.clone());
    let executor = Builder::<Task, 4>::new(move |task| recorded.push(task.0))
        .weigh(|task| task.1)
        .max_items(limits.batch_items)
        .max_weight(limits.batch_weight)
        .max_queued(limits.queued)
        .max_queued_weight(limits.queued_weight)
        .on_rejected(move |rejected| reject_log.push(rejected.value.0))
        .build(delegate.clone())
        .unwrap();
    Fixture { executor, delegate, ran, rejected, flushes: Vec::new() }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_operations_match_the_reference_model(limits in limits(), steps in steps()) {
        let mut fixture = fixture(limits);
        let mut oracle = Oracle {
            limits,
            queue: VecDeque::new(),
            jobs: VecDeque::new(),
            reject_next: false,
            closed: false,
            ran: Vec::new(),
            rejected: Vec::new(),
            flushes: Vec::new(),
            failed_flushes: Vec::new(),
            has_rejected: false,
        };
        for (number, step) in (0..).zip(steps) {
            match step {
                Step::Submit(weight) => {
                    let result = fixture.executor.submit((number, weight));
                    let expected = oracle.submit((number, weight));
                    if let Err(rejected) = &result {
                        prop_assert_eq!(rejected.value, (number, weight));
                    }
                    prop_assert_eq!(result.map_err(|rejected| rejected.reason), expected);
                }
                Step::SubmitAll(tasks, weight) => {
                    let mut tasks = vec![(number, weight); tasks];
                    let mut expected = tasks.iter().copied().collect();
                    prop_assert_eq!(fixture.executor.submit_all(&mut tasks), oracle.submit_all(&mut expected));
                    prop_assert_eq!(tasks, Vec::from(expected));
                }
                Step::Run => {
                    fixture.delegate.run_next();
                    oracle.run();
                }
                Step::Drop => {
                    drop(fixture.delegate.take_next());
                    if oracle.jobs.pop_front() == Some(true) {
                        oracle.reject_all();
                    }
                }
                Step::Refuse => {
                    fixture.delegate.refuse_next(1);
                    oracle.reject_next = true;
                }
                Step::Flush => {
                    fixture.flushes.push(fixture.executor.flush());
                    oracle.flushes.push(oracle.queue.len());
                    oracle.failed_flushes.push(oracle.has_rejected);
                }
                Step::Close => {
                    fixture.executor.close();
                    oracle.closed = true;
                }
                Step::Shutdown => {
                    fixture.executor.shutdown_now();
                    oracle.closed = true;
                    oracle.reject_all();
                }
            }
            prop_assert_eq!(fixture.executor.queued(), oracle.queue.len());
            prop_assert_eq!(fixture.delegate.queued(), oracle.jobs.len());
            prop_assert_eq!(fixture.executor.is_closed(), oracle.closed);
            if limits.queued_weight > 0 {
                prop_assert_eq!(fixture.executor.queued_weight(), oracle.weight());
            }
            prop_assert_eq!(&fixture.ran.take(), &std::mem::take(&mut oracle.ran));
            prop_assert_eq!(&fixture.rejected.take(), &std::mem::take(&mut oracle.rejected));
            let done: Vec<_> = fixture.flushes.iter().map(Flush::is_done).collect();
            let expected: Vec<_> = oracle.flushes.iter().map(|left| *left == 0).collect();
            prop_assert_eq!(done, expected);
        }
        let Fixture { executor, delegate, rejected, flushes, .. } = fixture;
        drop(executor);
        oracle.reject_all();
        prop_assert_eq!(rejected.take(), oracle.rejected);

        let failed: Vec<_> = flushes.into_iter().map(|flush| flush.wait().is_err()).collect();
        prop_assert_eq!(failed, oracle.failed_flushes);
        delegate.run_all();
    }
}
