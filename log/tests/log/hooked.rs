//! A simulated directory whose syncs a test can count, hold up or fail, and whose large writes it can refuse.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread;

use folio_log::storage::layer::{Directory, Hold, Mode, Op, SimDirectory, StoreFile};
use folio_log::{Log, LogError, LogStore, LogStoreBuilder, wait};
use folio_sync::{Arc, Mutex, arc_dyn};
use folio_test_support::wait_until;

type Hook = Arc<dyn Fn() + Send + Sync>;

/// A directory or a file that calls a hook before each sync of a segment.
#[derive(Clone)]
pub(crate) struct Hooked<T> {
    pub(crate) inner: T,
    hook: Arc<Mutex<Option<Hook>>>,
    write_hook: Arc<Mutex<Option<Hook>>>,
    syncs: Arc<AtomicU64>,
    max_write_bytes: Arc<AtomicUsize>,
    torn_text: Arc<Mutex<Option<&'static str>>>,
}

impl<T> Hooked<T> {
    pub(crate) fn new(inner: T) -> Self {
        let max_write_bytes = Arc::new(AtomicUsize::new(usize::MAX));
        Self {
            inner,
            hook: Arc::default(),
            write_hook: Arc::default(),
            syncs: Arc::default(),
            max_write_bytes,
            torn_text: Arc::default(),
        }
    }
}

pub(crate) struct Stall(Arc<AtomicBool>);

impl Stall {
    fn at(hook: &Mutex<Option<Hook>>, start: impl FnOnce()) -> Self {
        let is_stalled = Arc::new(AtomicBool::new(false));
        let own_flag = Arc::clone(&is_stalled);
        let hold = move || {
            own_flag.store(true, Ordering::Relaxed);
            wait_until("the stall ends", || !own_flag.load(Ordering::Relaxed));
        };
        *hook.lock() = Some(arc_dyn!(hold => dyn Fn() + Send + Sync));

        start();
        wait_until("the stall starts", || is_stalled.load(Ordering::Relaxed));
        *hook.lock() = None;
        Self(is_stalled)
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

impl Hooked<SimDirectory> {
    pub(crate) fn open_store(options: LogStoreBuilder) -> (Self, LogStore) {
        let directory = Self::new(SimDirectory::new());
        let store = options.open_in(directory.clone()).unwrap();
        (directory, store)
    }

    /// Holds up the writer in a sync until the result is dropped, so that further changes stay queued.
    ///
    /// The change in progress is an empty value of the log `stalled`, which counts 320 bytes.
    pub(crate) fn stall(&self, store: &LogStore) -> Stall {
        self.stall_sync_of(|| drop(wait(store.log("stalled")).unwrap().set_value("")))
    }

    /// Holds up the first sync of a segment after `start`, until the result is dropped.
    pub(crate) fn stall_sync_of(&self, start: impl FnOnce()) -> Stall {
        Stall::at(&self.hook, start)
    }

    /// Holds up the first write to a segment after `start`, until the result is dropped.
    pub(crate) fn stall_write_of(&self, start: impl FnOnce()) -> Stall {
        Stall::at(&self.write_hook, start)
    }

    /// Returns the number of syncs of segments.
    pub(crate) fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// Makes the sync of a segment fail, after `skipped` others.
    pub(crate) fn fail_sync(&self, skipped: u64) {
        let failing = self.syncs() + skipped + 1;
        let syncs = Arc::clone(&self.syncs);
        let disk = self.inner.clone();
        let fail = move || {
            if syncs.load(Ordering::Relaxed) == failing {
                disk.fail(Op::Sync, 0, io::ErrorKind::Other);
            }
        };
        *self.hook.lock() = Some(arc_dyn!(fail => dyn Fn() + Send + Sync));
    }

    /// Makes larger writes to segments fail as on a full disk.
    pub(crate) fn refuse_writes_above(&self, bytes: usize) {
        self.max_write_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Makes the writes that contain `text` fail as on a full disk, after they have stored their first half.
    pub(crate) fn tear_writes_of(&self, text: &'static str) {
        *self.torn_text.lock() = Some(text);
    }

    /// Appends to `log` until an append syncs on this thread, and calls `hook` within that sync.
    ///
    /// Returns that append's result. An earlier one may find that the store's thread has not parked yet.
    pub(crate) fn append_here(
        &self,
        log: &Log,
        hook: impl Fn() + Send + Sync + 'static,
    ) -> Result<u64, LogError> {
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
        let inner = self.inner.open(name, mode)?;

        // The head is synced by the clock, which must not change the result of a test.
        if name == "wal-head" {
            return Ok(Hooked::new(inner));
        }
        Ok(Hooked {
            inner,
            hook: Arc::clone(&self.hook),
            write_hook: Arc::clone(&self.write_hook),
            syncs: Arc::clone(&self.syncs),
            max_write_bytes: Arc::clone(&self.max_write_bytes),
            torn_text: Arc::clone(&self.torn_text),
        })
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
        let hook = self.write_hook.lock().clone();
        if let Some(hook) = hook {
            hook();
        }
        if bytes.len() > self.max_write_bytes.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if let Some(text) = *self.torn_text.lock()
            && bytes.windows(text.len()).any(|window| window == text.as_bytes())
        {
            self.inner.write_at(offset, &bytes[..bytes.len() / 2])?;
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.inner.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(offset, buffer)
    }

    fn sync(&self) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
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
