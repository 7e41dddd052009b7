//! Appends that commit on the caller's thread.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use folio_log::storage::StoreError;
use folio_log::storage::layer::{Directory, Hold, Mode, SimDirectory, StoreFile};
use folio_log::{Log, LogError, LogStore, wait};
use folio_sync::{Arc, Mutex, arc_dyn};
use folio_test_support::wait_until;

use crate::support::{contents, is_pending, open, payload, payloads, small};

type Hook = Arc<dyn Fn() + Send + Sync>;

/// A directory or a file that calls a hook before each sync of a file.
#[derive(Clone)]
struct Hooked<T> {
    inner: T,
    hook: Arc<Mutex<Option<Hook>>>,
}

impl Hooked<SimDirectory> {
    fn open_store() -> (Self, LogStore) {
        let directory = Self { inner: SimDirectory::new(), hook: Arc::default() };
        let store = small().open_in(directory.clone()).unwrap();
        (directory, store)
    }

    /// Appends to `log` until an append syncs on this thread, and calls `hook` within that sync.
    ///
    /// Returns that append's result. An earlier one may find that the store's thread has not parked yet.
    fn append_here(&self, log: &Log, hook: impl Fn() + Send + Sync + 'static) -> Result<u64, LogError> {
        let caller = thread::current().id();
        let has_run = Arc::new(AtomicBool::new(false));
        let own_flag = Arc::clone(&has_run);
        let once = move || {
            if thread::current().id() == caller && !own_flag.swap(true, Ordering::Relaxed) {
                hook();
            }
        };
        *self.hook.lock() = Some(arc_dyn!(once => dyn Fn() + Send + Sync));

        let mut result = None;
        wait_until("an append syncs on its caller's thread", || {
            result = Some(log.blocking_append("entry"));
            has_run.load(Ordering::Relaxed)
        });
        *self.hook.lock() = None;
        result.unwrap()
    }
}

impl<D: Directory> Directory for Hooked<D> {
    type File = Hooked<D::File>;
    type Lock = D::Lock;

    fn open(&self, name: &str, mode: Mode) -> io::Result<Self::File> {
        Ok(Hooked { inner: self.inner.open(name, mode)?, hook: Arc::clone(&self.hook) })
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.inner.remove(name)
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn lock(&self, name: &str, mode: Hold) -> io::Result<Self::Lock> {
        self.inner.lock(name, mode)
    }
}

impl<F: StoreFile> StoreFile for Hooked<F> {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.inner.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(offset, buffer)
    }

    fn sync(&self) -> io::Result<()> {
        let hook = self.hook.lock().clone();
        if let Some(hook) = hook {
            hook();
        }
        self.inner.sync()
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        self.inner.preallocate(bytes)
    }

    fn size(&self) -> io::Result<u64> {
        self.inner.size()
    }
}

#[test]
fn change_that_arrives_during_a_callers_commit_is_not_forgotten() {
    let (directory, store) = Hooked::open_store();
    let log = wait(store.log("log")).unwrap();
    let other = wait(store.log("other")).unwrap();

    let writer = other.clone();
    let appended = directory.append_here(&log, move || drop(writer.append("meanwhile")));
    assert_eq!(appended.unwrap() + 1, log.indexes().end);
    wait_until("the other append is stored", || other.indexes() == (0..1));

    // A change that comes afterwards must wake the store's thread again.
    directory.append_here(&log, || {}).unwrap();
    let mut later = std::pin::pin!(other.append("later"));
    wait_until("the later append is stored", || !is_pending(later.as_mut()));
    assert_eq!(contents(&other), ["meanwhile", "later"]);
}

#[test]
fn panic_in_a_callers_commit_closes_the_store_and_loses_nothing() {
    let (directory, store) = Hooked::open_store();
    let log = wait(store.log("log")).unwrap();
    log.blocking_append("first").unwrap();

    let panicked = directory.append_here(&log, || std::panic::resume_unwind(Box::new("injected panic")));
    assert!(matches!(panicked, Err(LogError::Store(StoreError::Dropped))), "{panicked:?}");
    let refused = log.blocking_append("refused");
    assert!(matches!(refused, Err(LogError::Store(StoreError::Shut))), "{refused:?}");

    let stored = contents(&log);
    drop((log, store));
    assert!(contents(&open(small(), &directory.inner)).starts_with(&stored));
}

#[test]
fn blocking_appends_alone_start_the_background_work() {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    let logs: Vec<_> = (0..8).map(|n| wait(store.log(&n.to_string())).unwrap()).collect();

    // These interleaved entries fill so many segments that the store sorts them without a delay.
    for index in 0..500 {
        for log in &logs {
            log.blocking_append(payload(1, index)).unwrap();
        }
    }
    wait_until("entries are archived", || {
        directory.list().unwrap().iter().any(|file| file.starts_with("manifest-"))
    });
    assert_eq!(contents(&logs[3]), payloads(1, 0..500));
}

#[test]
fn blocking_appends_keep_their_order_and_limits() {
    let log = open(small(), &SimDirectory::new());
    drop(log.append("unfinished"));
    assert_eq!(log.blocking_append_all(["a", "b"]).unwrap(), 1..3);
    assert_eq!(log.blocking_append_all([""; 0]).unwrap(), 3..3);

    let refused = log.blocking_append(vec![0; 20 << 10]);
    assert!(matches!(refused, Err(LogError::TooLarge { what: "entry", .. })), "{refused:?}");
    assert_eq!(contents(&log), ["unfinished", "a", "b"]);
}
