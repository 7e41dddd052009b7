//! What a process has last read about the running processes of its cluster.

use bytes::Bytes;
use folio_sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::kv::KeyValue;

/// The value of a running writer's mark, which tells the others what its release does.
///
/// Releases that keep no journal of transactions write `changes`, and even earlier ones leave the value empty.
pub(crate) const MARK: Bytes = Bytes::from_static(b"changes journal");

/// Relaxed accesses suffice, because the values publish no other data and are always slightly outdated.
#[derive(Default)]
pub(crate) struct Census {
    processes: AtomicUsize,
    /// `false` until the marks have been read.
    are_all_current: AtomicBool,
}

impl Census {
    /// Records the `marks` of all running writers. A later release may add words to its mark.
    pub(crate) fn update(&self, marks: &[KeyValue]) {
        self.processes.store(marks.len(), Ordering::Relaxed);
        self.are_all_current.store(marks.iter().all(|mark| mark.value.starts_with(&MARK)), Ordering::Relaxed);
    }

    pub(crate) fn processes(&self) -> usize {
        self.processes.load(Ordering::Relaxed)
    }

    pub(crate) fn may_have_earlier_release(&self) -> bool {
        !self.are_all_current.load(Ordering::Relaxed)
    }
}
