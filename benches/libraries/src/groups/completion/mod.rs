//! Benchmarks of `InlineCompleter`.
//!
//! - `inline`: a single inline completion, compared with a boxed call.
//! - `chain`: each completion triggers the next, overflowing to the rayon pool or to a trampoline at the
//!   depth limit.
//! - `read`: a dispatcher's read, completed inline or on the ledger's thread.
//!
//! The baseline `hand-written guard` is only a thread-local depth counter, and `hand-written trampoline` adds a
//! thread-local queue. Neither catches panics or returns rejected completions.

mod chain;
mod executors;
mod handoff;
mod inline;
mod trampoline;

use crate::runner::Group;

/// Returns the `completion` group.
pub fn group() -> Group {
    let mut blocks = vec![inline::block(), chain::block()];
    blocks.extend(handoff::blocks());
    let mut targets = inline::targets();
    targets.extend(chain::targets());
    targets.extend(handoff::targets());
    Group { name: "completion", blocks, targets }
}
