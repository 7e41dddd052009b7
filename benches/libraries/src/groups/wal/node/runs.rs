//! Shares the runs of one store among the cases that report their steps.

use std::cell::RefCell;
use std::rc::Rc;

use super::sequence::{self, Samples, Step, Verify};
use super::store::Store;
use crate::runner::{Case, Effort, Sample};

/// The runs of one store, which all have the same effort.
pub(super) struct Runs {
    run: fn(Step, Effort, Verify) -> Samples,
    last_step: Step,
    finished: RefCell<Vec<Samples>>,
}

impl Runs {
    /// Prepares runs that stop after `last_step`. The first trial starts the first run.
    pub(super) fn new<S: Store>(last_step: Step) -> Rc<Self> {
        Rc::new(Self { run: sequence::run::<S>, last_step, finished: RefCell::default() })
    }

    /// Returns a case whose nth trial reports `step` of the nth run.
    pub(super) fn case(self: &Rc<Self>, name: &str, step: Step) -> Case {
        let runs = Rc::clone(self);
        let mut trial = 0;

        Case::new(name, move |effort| {
            let sample = runs.sample(trial, step, effort);
            trial += 1;
            sample
        })
    }

    /// Returns the measurements of `step` in a trial. Runs the sequence unless another case has reached that trial.
    fn sample(&self, trial: usize, step: Step, effort: Effort) -> Sample {
        let mut finished = self.finished.borrow_mut();
        if finished.is_empty() {
            // The times of this run include verification, so they are discarded.
            (self.run)(self.last_step, effort, Verify::Throughout);
        }

        if trial == finished.len() {
            finished.push((self.run)(self.last_step, effort, Verify::AtEnd));
        }
        finished[trial][&step].clone()
    }
}
