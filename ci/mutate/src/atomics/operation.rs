//! Atomic operations, and the ways to weaken their orderings.

use std::fmt;

/// A call of an atomic method or of `fence`.
#[derive(Debug)]
pub(super) struct Operation {
    /// The path from the repository root.
    pub(super) file: String,
    pub(super) line: usize,
    /// The column of the method's name, counted from 1, as `Location::caller` reports it.
    pub(super) column: usize,
    /// Identifies the operation in its file even if lines move, such as `publish: present.fetch_xor`. If that
    /// is ambiguous, later operations end in ` #2`, ` #3` and so on.
    pub(super) name: String,
    pub(super) method: String,
    /// One ordering, or the success and failure orderings of a compare-and-set.
    pub(super) orderings: Vec<Ordering>,
}

/// A memory ordering.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Ordering {
    Relaxed,
    Acquire,
    Release,
    AcqRel,
    SeqCst,
}

/// One ordering of an operation, made one step weaker. A fence that becomes `Relaxed` is left out.
#[derive(Debug)]
pub(super) struct Weakening<'a> {
    pub(super) operation: &'a Operation,
    /// An index into the operation's orderings.
    index: usize,
    weaker: Ordering,
}

impl Ordering {
    pub(super) fn parse(name: &str) -> Option<Self> {
        match name {
            "Relaxed" => Some(Self::Relaxed),
            "Acquire" => Some(Self::Acquire),
            "Release" => Some(Self::Release),
            "AcqRel" => Some(Self::AcqRel),
            "SeqCst" => Some(Self::SeqCst),
            _ => None,
        }
    }
}

impl Operation {
    /// Returns `file:line:column`, as a model records it.
    pub(super) fn location(&self) -> String {
        format!("{}:{}:{}", self.file, self.line, self.column)
    }

    /// Returns every way to weaken one ordering by one step.
    pub(super) fn weakenings(&self) -> Vec<Weakening<'_>> {
        let mut weakenings = Vec::new();
        for (index, ordering) in self.orderings.iter().enumerate() {
            // A compare-and-set that fails is a load.
            let only_loads = self.method == "load" || index == 1;
            let steps: &[Ordering] = match ordering {
                Ordering::Relaxed => &[],
                Ordering::Acquire | Ordering::Release => &[Ordering::Relaxed],
                Ordering::AcqRel => &[Ordering::Acquire, Ordering::Release],
                Ordering::SeqCst if only_loads => &[Ordering::Acquire],
                Ordering::SeqCst if self.method == "store" => &[Ordering::Release],
                Ordering::SeqCst => &[Ordering::AcqRel],
            };
            weakenings.extend(steps.iter().map(|&weaker| Weakening { operation: self, index, weaker }));
        }
        weakenings
    }
}

impl Weakening<'_> {
    /// Identifies the weakening in its file, such as `close: life.fetch_update, failure Acquire to Relaxed`.
    pub(super) fn name(&self) -> String {
        let Operation { name, orderings, .. } = self.operation;
        let outcome = match (orderings.len(), self.index) {
            (1, _) => "",
            (_, 0) => "success ",
            _ => "failure ",
        };
        format!("{name}, {outcome}{:?} to {:?}", orderings[self.index], self.weaker)
    }

    /// Returns the value of `FOLIO_LOOM_WEAKEN` that makes `folio-sync` apply this weakening.
    pub(super) fn setting(&self) -> String {
        format!("{}:{}:{:?}", self.operation.location(), self.index, self.weaker)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{} \"{}\"", self.file, self.line, self.name)
    }
}

impl fmt::Display for Weakening<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{} \"{}\"", self.operation.file, self.operation.line, self.name())
    }
}

#[cfg(test)]
mod tests {
    use crate::atomics::source::scan;

    fn weakenings(call: &str) -> Vec<String> {
        let file = scan("a.rs", &format!("fn f() {{ {call}; }}")).unwrap();
        file.operations[0].weakenings().iter().map(super::Weakening::name).collect()
    }

    #[test]
    fn each_ordering_is_weakened_by_one_step() {
        assert_eq!(weakenings("a.load(Ordering::Relaxed)"), [""; 0]);
        assert_eq!(weakenings("a.load(Ordering::Acquire)"), ["f: a.load, Acquire to Relaxed"]);
        assert_eq!(weakenings("fence(Ordering::Release)"), ["f: fence, Release to Relaxed"]);
        assert_eq!(weakenings("a.load(Ordering::SeqCst)"), ["f: a.load, SeqCst to Acquire"]);
        assert_eq!(weakenings("a.store(1, Ordering::SeqCst)"), ["f: a.store, SeqCst to Release"]);
        assert_eq!(weakenings("a.swap(1, Ordering::SeqCst)"), ["f: a.swap, SeqCst to AcqRel"]);
    }

    #[test]
    fn both_halves_and_both_outcomes_are_weakened_separately() {
        assert_eq!(
            weakenings("a.compare_exchange(0, 1, Ordering::AcqRel, Ordering::SeqCst)"),
            [
                "f: a.compare_exchange, success AcqRel to Acquire",
                "f: a.compare_exchange, success AcqRel to Release",
                "f: a.compare_exchange, failure SeqCst to Acquire",
            ]
        );
    }
}
