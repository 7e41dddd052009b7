//! Benchmark definitions: cases, blocks and groups.

use std::fmt;

use super::{Mark, Sample, Target, sample_between};

/// The size of a trial's workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// Large enough for timing.
    Full,
    /// Only large enough to exercise the code and count allocations.
    Smoke,
}

impl Effort {
    /// Returns `full` in a full run, and 1% of it, rounded up, in a smoke run.
    pub fn scale(self, full: u64) -> u64 {
        match self {
            Self::Full => full,
            Self::Smoke => full.div_ceil(100),
        }
    }

    /// Returns `full` in a full run and `smoke` in a smoke run.
    pub fn pick<T>(self, full: T, smoke: T) -> T {
        match self {
            Self::Full => full,
            Self::Smoke => smoke,
        }
    }
}

/// One benchmark: an implementation or variant of its block's workload.
pub struct Case {
    name: String,
    body: Box<dyn FnMut(Effort) -> Sample>,
}

impl Case {
    /// Creates a case whose `body` runs one trial and returns the measurements.
    pub fn new(name: impl Into<String>, body: impl FnMut(Effort) -> Sample + 'static) -> Self {
        Self { name: name.into(), body: Box::new(body) }
    }

    /// Creates a case that times `body` on the calling thread. `body` takes the number of operations to run.
    ///
    /// Each trial starts with an untimed warm-up of one eighth as many operations, to refill the CPU caches.
    pub fn looped(name: impl Into<String>, operations: u64, mut body: impl FnMut(u64) + 'static) -> Self {
        Self::new(name, move |effort| {
            let operations = effort.scale(operations);
            body(operations.div_ceil(8));
            let start = Mark::now();
            body(operations);
            sample_between(start, Mark::now(), operations)
        })
    }

    /// Returns the name used in reports and filters.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Runs one trial and returns its measurements.
    pub fn trial(&mut self, effort: Effort) -> Sample {
        (self.body)(effort)
    }

    fn only_while(mut self, holds: impl Fn() -> bool + 'static) -> Self {
        Self::new(self.name.clone(), move |effort| {
            loop {
                if holds() {
                    let sample = self.trial(effort);
                    if holds() {
                        return sample;
                    }
                }
            }
        })
    }
}

impl fmt::Debug for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Case").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A set of cases that are compared on the same workload.
#[derive(Debug)]
pub struct Block {
    /// The name used in reports and filters.
    pub name: String,
    /// The cases to compare.
    pub cases: Vec<Case>,
    /// Whether the cases report parts of runs that they share with other blocks.
    ///
    /// A trial returns at once if its run has finished, so its duration does not predict that of the next trial.
    pub shares_runs: bool,
}

impl Block {
    /// Creates a block from `cases`.
    pub fn new(name: impl Into<String>, cases: Vec<Case>) -> Self {
        Self { name: name.into(), cases, shares_runs: false }
    }
}

/// A set of blocks that run together, with their targets.
#[derive(Debug)]
pub struct Group {
    /// The name that selects the group on the command line.
    pub name: &'static str,
    /// The blocks to run.
    pub blocks: Vec<Block>,
    /// The targets to check the results against.
    pub targets: Vec<Target>,
}

impl Group {
    /// Retains only the cases whose `block/case` name contains one of `wanted`. Does nothing if `wanted` is
    /// empty.
    pub fn keep_only(&mut self, wanted: &[String]) {
        if wanted.is_empty() {
            return;
        }
        for block in &mut self.blocks {
            let name = &block.name;
            block.cases.retain(|case| {
                let full = format!("{name}/{}", case.name());
                wanted.iter().any(|text| full.contains(text))
            });
        }
        self.blocks.retain(|block| !block.cases.is_empty());
    }

    /// Makes each trial wait until `holds` returns `true`, and repeats it unless that is still so afterwards.
    ///
    /// # Errors
    ///
    /// Returns the name of a block that shares its runs, and so cannot repeat a trial. The group is then unchanged.
    pub fn run_only_while(&mut self, holds: impl Fn() -> bool + Clone + 'static) -> Result<(), String> {
        if let Some(block) = self.blocks.iter().find(|block| block.shares_runs) {
            return Err(block.name.clone());
        }

        for block in &mut self.blocks {
            let cases = std::mem::take(&mut block.cases);
            block.cases = cases.into_iter().map(|case| case.only_while(holds.clone())).collect();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::super::Metric;
    use super::*;

    /// Returns a group whose only case reports the number of its trial.
    fn counting_group() -> Group {
        let mut trials = 0.0;
        let case = Case::new("case", move |_| {
            trials += 1.0;
            Sample::new().with(Metric::Cpu, trials)
        });
        Group { name: "planted", blocks: vec![Block::new("block", vec![case])], targets: Vec::new() }
    }

    #[test]
    fn trial_counts_only_if_the_condition_holds_before_and_after_it() {
        // The first trial waits once and is then discarded. The second counts.
        let answers = Rc::new(RefCell::new([false, true, false, true, true].into_iter()));
        let mut group = counting_group();
        group.run_only_while(move || answers.borrow_mut().next().unwrap()).unwrap();

        let sample = group.blocks[0].cases[0].trial(Effort::Smoke);
        assert_eq!(sample.iter().collect::<Vec<_>>(), [(Metric::Cpu, 2.0)]);
    }

    #[test]
    fn block_that_shares_its_runs_refuses_a_condition() {
        let mut group = counting_group();
        group.blocks[0].shares_runs = true;
        assert_eq!(group.run_only_while(|| true), Err("block".to_owned()));
    }
}
