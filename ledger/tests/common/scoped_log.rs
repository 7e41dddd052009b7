//! An in-memory log that can behave like a remote one: it fences single ledgers and has a wide window.

use std::collections::BTreeMap;

use folio_ledger::storage::{Capabilities, Done, FenceScope, LedgerInfo, LogStorage, MemoryStorage};
use folio_ledger::{ask, wait};
use folio_sync::Mutex;
use folio_test_support::forward_log_storage;

/// By default, this is a plain [`MemoryStorage`].
#[derive(Default)]
pub(crate) struct ScopedLog {
    log: MemoryStorage,
    /// The bytes of the append window, if the log is remote.
    window: Option<usize>,
    /// The group of each ledger of a remote log. In `log`, each such ledger has a group of its own.
    groups: Mutex<BTreeMap<i64, String>>,
}

impl ScopedLog {
    pub(crate) fn remote(window: usize) -> Self {
        Self { window: Some(window), ..Self::default() }
    }
}

impl LogStorage for ScopedLog {
    forward_log_storage!(self.log => append, read, last_confirmed, close, recover, delete);

    fn capabilities(&self) -> Capabilities {
        let mut capabilities = self.log.capabilities();
        let Some(bytes) = self.window else { return capabilities };
        capabilities.fences = FenceScope::Ledger;
        capabilities.with_append_window(usize::MAX, bytes)
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        if self.window.is_none() {
            return self.log.create(group, ledger, epoch, done);
        }
        self.groups.lock().entry(ledger).or_insert_with(|| group.to_owned());
        self.log.create(&ledger.to_string(), ledger, epoch, done);
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        if self.window.is_none() {
            return self.log.list(group, done);
        }
        let groups = self.groups.lock();
        let ledgers = groups.iter().filter(|(_, of)| *of == group).map(|(ledger, _)| ledger.to_string());
        let listed = ledgers.flat_map(|own| wait(ask(|done| self.log.list(&own, done))).unwrap()).collect();
        drop(groups);
        done.complete(Ok(listed));
    }
}
