//! Thread spawning, parking and yielding for the active backend (std, loom or shuttle).

#[cfg(loom)]
mod loom_backend;

use std::fmt;

#[cfg(loom)]
use loom_backend as raw;
#[cfg(shuttle)]
use shuttle::thread as raw;
#[cfg(not(any(loom, shuttle)))]
use std::thread as raw;

pub use raw::{Thread, ThreadId};
pub use std::thread::panicking;

/// Returns a handle to the current thread.
#[cfg_attr(loom, track_caller)]
pub fn current() -> Thread {
    raw::current()
}

/// Yields to the scheduler so that other threads can run.
#[cfg_attr(loom, track_caller)]
pub fn yield_now() {
    #[cfg(all(feature = "test-util", not(any(loom, shuttle))))]
    crate::test_util::idle::note_yield();
    raw::yield_now();
}

/// Spawns a thread and returns its [`JoinHandle`].
///
/// # Panics
/// Panics if the OS fails to create the thread. Use [`Builder::spawn`] to handle that error.
#[cfg_attr(loom, track_caller)]
pub fn spawn<F, T>(work: F) -> JoinHandle<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    JoinHandle(raw::spawn(work))
}

/// A builder for a thread with a custom name or stack size.
pub struct Builder(raw::Builder);

impl Builder {
    /// Creates a builder for an unnamed thread with the default stack size.
    pub fn new() -> Self {
        Self(raw::Builder::new())
    }

    /// Sets the thread's name.
    #[must_use]
    pub fn name(self, name: String) -> Self {
        Self(self.0.name(name))
    }

    /// Sets the thread's stack size in bytes.
    #[must_use]
    pub fn stack_size(self, bytes: usize) -> Self {
        Self(self.0.stack_size(bytes))
    }

    /// Spawns the thread and returns its [`JoinHandle`].
    ///
    /// # Errors
    /// Returns an error if the OS fails to create the thread.
    ///
    /// # Panics
    /// Panics if the name contains a null byte.
    #[cfg_attr(loom, track_caller)]
    pub fn spawn<F, T>(self, work: F) -> std::io::Result<JoinHandle<T>>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        self.0.spawn(work).map(JoinHandle)
    }
}

impl Default for Builder {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").finish_non_exhaustive()
    }
}

/// A handle for waiting until a spawned thread finishes.
pub struct JoinHandle<T>(raw::JoinHandle<T>);

impl<T> JoinHandle<T> {
    /// Waits for the thread to finish and returns its result.
    ///
    /// Test executors report this as a blocking call if a job makes it.
    ///
    /// # Errors
    /// Returns the panic payload if the thread panicked.
    #[cfg_attr(loom, track_caller)]
    pub fn join(self) -> std::thread::Result<T> {
        note_blocking("thread::join");
        self.0.join()
    }

    /// Returns a handle to the underlying thread.
    pub fn thread(&self) -> &Thread {
        self.0.thread()
    }

    /// Returns `true` if the thread has finished. Not available under loom or shuttle.
    #[cfg(not(any(loom, shuttle)))]
    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl<T> fmt::Debug for JoinHandle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinHandle").finish_non_exhaustive()
    }
}

/// Blocks until [`Thread::unpark`] is called for the current thread.
///
/// This may wake spuriously, so callers must recheck their condition. Test executors report it as a blocking
/// call if a job makes it.
#[cfg_attr(loom, track_caller)]
pub fn park() {
    note_blocking("thread::park");
    raw::park();
}

/// Blocks until [`Thread::unpark`] is called for the current thread or `limit` elapses.
///
/// Test executors report this as a blocking call if a job makes it. Not available under loom, which does not
/// model time.
#[cfg(not(loom))]
pub fn park_timeout(limit: std::time::Duration) {
    note_blocking("thread::park_timeout");
    raw::park_timeout(limit);
}

/// Parks without a time limit in this crate's own models, so that a timeout cannot hide a lost wake-up.
#[cfg(all(test, loom))]
pub(crate) fn park_timeout(_limit: std::time::Duration) {
    park();
}

/// Blocks the current thread for at least `duration`.
///
/// Test executors report this as a blocking call if a job makes it. Not available under loom or shuttle,
/// which do not model time.
#[cfg(not(any(loom, shuttle)))]
pub fn sleep(duration: std::time::Duration) {
    note_blocking("thread::sleep");
    raw::sleep(duration);
}

#[inline]
fn note_blocking(what: &'static str) {
    #[cfg(feature = "test-util")]
    crate::test_util::blocking::note(what);
    #[cfg(not(feature = "test-util"))]
    let _ = what;
}
