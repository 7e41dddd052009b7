//! Atomic operations, and the ways to weaken them.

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

/// A change that makes an operation weaker.
#[derive(Debug)]
pub(super) struct Weakening<'a> {
    pub(super) operation: &'a Operation,
    change: Change,
}

#[derive(Clone, Copy, Debug)]
enum Change {
    /// Makes the ordering at `index` one step weaker. A fence that becomes `Relaxed` is left out.
    Ordering { index: usize, weaker: Ordering },
    /// Replaces a read-modify-write by a load and a store.
    Split,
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
            weakenings.extend(
                steps
                    .iter()
                    .map(|&weaker| Weakening { operation: self, change: Change::Ordering { index, weaker } }),
            );
        }
        weakenings
    }

    /// Returns the replacement of this operation by a load and a store, if it is a read-modify-write.
    pub(super) fn split(&self) -> Option<Weakening<'_>> {
        let is_one_step = matches!(self.method.as_str(), "load" | "store" | "fence");
        (!is_one_step).then_some(Weakening { operation: self, change: Change::Split })
    }
}

impl Weakening<'_> {
    /// Identifies the weakening in its file, such as `close: life.try_update, failure Acquire to Relaxed`.
    pub(super) fn name(&self) -> String {
        let Operation { name, orderings, .. } = self.operation;
        let Change::Ordering { index, weaker } = self.change else { return format!("{name}, split") };

        let outcome = match (orderings.len(), index) {
            (1, _) => "",
            (_, 0) => "success ",
            _ => "failure ",
        };
        format!("{name}, {outcome}{:?} to {weaker:?}", orderings[index])
    }

    /// Returns the name and the value of the environment variable that makes `folio-sync` apply this weakening.
    pub(super) fn setting(&self) -> (&'static str, String) {
        let location = self.operation.location();
        match self.change {
            Change::Ordering { index, weaker } => {
                ("FOLIO_LOOM_WEAKEN", format!("{location}:{index}:{weaker:?}"))
            }
            Change::Split => ("FOLIO_LOOM_SPLIT", location),
        }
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
    fn only_read_modify_writes_are_split() {
        let source = "fn f() {
            a.load(Ordering::Acquire);
            a.store(1, Ordering::Release);
            fence(Ordering::Acquire);
            a.fetch_add(1, Ordering::Relaxed);
            a.compare_exchange(0, 1, Ordering::AcqRel, Ordering::Relaxed);
        }";
        let operations = scan("a.rs", source).unwrap().operations;
        let names: Vec<_> =
            operations.iter().filter_map(|operation| Some(operation.split()?.name())).collect();
        assert_eq!(names, ["f: a.fetch_add, split", "f: a.compare_exchange, split"]);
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
