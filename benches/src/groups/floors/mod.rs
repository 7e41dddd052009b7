//! The baseline costs of atomics, allocation, memory access, thread wake-ups and disk syncs.
//!
//! This group has no targets. Its uncontended `fetch_add` is the calibration case, which scales reference
//! values to the current machine here and in other groups.

mod disk;
mod memory;
mod single;
mod threads;

use crate::runner::{Block, Case, Floor, Group, Metric};

/// The name of the block that contains the calibration case.
const SCALE_BLOCK: &str = "floor";

/// The name of the calibration case.
const SCALE_CASE: &str = "fetch_add";

/// Returns the `floors` group.
pub fn group() -> Group {
    Group {
        name: "floors",
        blocks: vec![
            Block::new(SCALE_BLOCK, single::cases()),
            Block::new("memory", memory::cases()),
            Block::new("threads", threads::cases()),
            Block::new("disk", disk::cases()),
        ],
        targets: Vec::new(),
        floor: Some(scale_floor()),
    }
}

/// Returns a block with only the calibration case, for use in other groups.
pub fn scale_block() -> Block {
    Block::new(SCALE_BLOCK, vec![scale_case()])
}

/// Returns the block and case names of the calibration case.
pub fn scale_floor() -> Floor {
    Floor { block: SCALE_BLOCK.into(), case: SCALE_CASE.into() }
}

/// Returns a case that times an uncontended compare-and-set, as a baseline for other groups.
pub(super) fn compare_exchange(name: &str) -> Case {
    single::compare_exchange(name)
}

fn scale_case() -> Case {
    single::fetch_add(SCALE_CASE).documented(Metric::Cpu, 3.2)
}
