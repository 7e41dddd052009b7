//! Benchmarks of `InlineCompleter`.
//!
//! - `inline`: a single inline completion, compared with a boxed call.
//! - `chain`: each completion triggers the next, overflowing to the rayon pool at the depth limit.
//! - `B5`: a dispatcher's read, completed inline or on the ledger's thread.
//! - `B6`: a chain of 100 completions with each overflow executor.
//!
//! The baseline, `hand-written guard`, is only a thread-local depth counter. It does not catch panics or
//! return rejected completions.

mod chain;
mod depth;
mod executors;
mod handoff;
mod inline;

use super::floors;
use crate::runner::{Block, Group};

/// Returns the `completion` group.
pub fn group() -> Group {
    let mut blocks: Vec<Block> = inline::blocks().into();
    blocks.push(chain::block());
    blocks.extend(handoff::blocks());
    blocks.extend(depth::blocks());
    blocks.push(executors::block());
    blocks.push(floors::scale_block());
    let mut targets = inline::targets();
    targets.extend(chain::targets());
    targets.extend(handoff::targets());
    Group { name: "completion", blocks, targets, floor: Some(floors::scale_floor()) }
}

/// The inline workloads, for the callgrind kernels.
pub mod bodies {
    pub use super::inline::{Counted, Payload, Plain, boxed_call, guarded_call, inline_completer};
}
