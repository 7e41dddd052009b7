//! A metadata store for tests, which counts reads and lets a test interfere with requests.
#![allow(clippy::unwrap_used, reason = "only tests use this module")]

use std::collections::VecDeque;
use std::sync::Arc;

use folio_broker::ledger::storage::{Change, Done, MemoryMetadata, MetadataStore, StoreError, Versioned};
use folio_broker::ledger::{ask, wait};
use folio_sync::Mutex;

/// What happens to a commit.
pub enum Fate {
    Answered,
    LostRequest,
    LostReply,
    /// The function runs, and then the commit has the given fate.
    After(Box<dyn FnOnce() + Send>, Box<Fate>),
}

impl Fate {
    pub fn after(self, action: impl FnOnce() + Send + 'static) -> Self {
        Self::After(Box::new(action), Box::new(self))
    }
}

type Hook = Box<dyn FnOnce() + Send>;

/// One broker's access to a store that others share.
#[derive(Default)]
pub struct TestStore {
    inner: Arc<MemoryMetadata>,
    /// The fates of the next commits. Further ones are answered.
    pub fates: Mutex<VecDeque<Fate>>,
    /// Runs once before a key with this prefix is read.
    pub before_get: Mutex<Option<(&'static str, Hook)>>,
    /// The commits that are held because their first key starts with this prefix.
    held: Mutex<Option<(&'static str, Vec<Hook>)>>,
    /// The keys that were read, and the prefixes that were listed.
    reads: Mutex<Vec<String>>,
    /// The changes of every commit that was requested.
    pub commits: Mutex<Vec<Vec<Change>>>,
}

impl TestStore {
    /// Returns another broker's access to the same keys.
    pub fn sibling(&self) -> Arc<Self> {
        Arc::new(Self { inner: Arc::clone(&self.inner), ..Self::default() })
    }

    pub fn hold_commits(&self, prefix: &'static str) {
        *self.held.lock() = Some((prefix, Vec::new()));
    }

    pub fn held_commits(&self) -> usize {
        self.held.lock().as_ref().map_or(0, |(_, commits)| commits.len())
    }

    pub fn release_commits(&self) {
        let held = self.held.lock().take();
        held.into_iter().flat_map(|(_, commits)| commits).for_each(|commit| commit());
    }

    pub fn take_reads(&self) -> Vec<String> {
        std::mem::take(&mut self.reads.lock())
    }

    pub fn contents(&self) -> Vec<(String, Vec<u8>)> {
        let keys = wait(ask(|done| self.inner.list("", done))).unwrap().into_iter();
        let value = |key: &str| wait(ask(|done| self.inner.get(key, done))).unwrap().unwrap().value.to_vec();
        keys.map(|(key, _)| (key.clone(), value(&key))).collect()
    }

    /// Sets or deletes a key.
    pub fn overwrite(&self, key: &str, value: Option<&[u8]>) {
        let expected = folio_broker::ledger::storage::Expected::Any;
        let change =
            Change { key: key.to_owned(), expected, value: value.map(|value| value.to_vec().into()) };
        wait(ask(|done| self.inner.commit(vec![change], done))).unwrap();
    }
}

impl MetadataStore for TestStore {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        self.reads.lock().push(key.to_owned());
        let hook = self.before_get.lock().take_if(|(prefix, _)| key.starts_with(*prefix));
        if let Some((_, hook)) = hook {
            hook();
        }
        self.inner.get(key, done);
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        self.reads.lock().push(prefix.to_owned());
        self.inner.list(prefix, done);
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        self.commits.lock().push(changes.clone());
        if let Some((prefix, commits)) = &mut *self.held.lock()
            && changes[0].key.starts_with(*prefix)
        {
            let inner = Arc::clone(&self.inner);
            return commits.push(Box::new(move || inner.commit(changes, done)));
        }
        let mut fate = self.fates.lock().pop_front().unwrap_or(Fate::Answered);
        while let Fate::After(action, then) = fate {
            action();
            fate = *then;
        }
        match fate {
            Fate::LostRequest => done.complete(Err(StoreError::Dropped)),
            Fate::LostReply => {
                self.inner.commit(changes, Done::new(|_| done.complete(Err(StoreError::Dropped))));
            }
            _ => self.inner.commit(changes, done),
        }
    }
}
