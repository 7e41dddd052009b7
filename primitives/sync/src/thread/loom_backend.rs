//! Loom threads with the standard library's `park` and `unpark` semantics.
//!
//! Loom 0.7 stores the unpark token in a thread's scheduling state. The token is lost if the thread yields or
//! blocks before it parks, and `unpark` also wakes a thread that is blocked in `lock` or `join`. This module
//! stores the token separately, and calls loom's `unpark` only for a thread that is inside [`park`].

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

pub use loom::thread::ThreadId;
pub(super) use loom::thread::yield_now;

/// A thread's parking state.
///
/// The flags are standard atomics, so they add no schedules to a model. They use Relaxed, because loom runs
/// all threads on one OS thread and switches between them only at the start of a loom operation.
#[derive(Debug, Default)]
struct State {
    is_parked: AtomicBool,
    has_token: AtomicBool,
    /// Orders an `unpark` that stores the token before the `park` that consumes it. The value is unused.
    ordering: loom::sync::atomic::AtomicBool,
}

loom::thread_local! {
    // Initialized on first use in the main thread and in threads spawned directly through loom.
    static STATE: OnceCell<Arc<State>> = OnceCell::new();
}

/// A handle to a thread.
#[derive(Clone)]
pub struct Thread {
    raw: loom::thread::Thread,
    state: Arc<State>,
}

impl Thread {
    /// Returns the thread's unique identifier.
    pub fn id(&self) -> ThreadId {
        self.raw.id()
    }

    /// Returns the thread's name.
    pub fn name(&self) -> Option<&str> {
        self.raw.name()
    }

    /// Wakes the thread from [`park`](super::park), or makes its next call return immediately.
    #[track_caller]
    pub fn unpark(&self) {
        let state = &self.state;
        if !state.is_parked.load(Ordering::Relaxed) {
            // Release: publishes this thread's writes; pairs with the Acquire in `park`.
            state.ordering.swap(true, Ordering::Release);
        }
        // Check again, because the thread may have parked during the loom operation above.
        if state.is_parked.swap(false, Ordering::Relaxed) {
            self.raw.unpark();
        } else {
            state.has_token.store(true, Ordering::Relaxed);
        }
    }
}

impl fmt::Debug for Thread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.raw.fmt(f)
    }
}

pub(super) fn current() -> Thread {
    let state = STATE.with(|state| Arc::clone(state.get_or_init(Arc::default)));
    Thread { raw: loom::thread::current(), state }
}

#[track_caller]
pub(super) fn park() {
    let state = current().state;
    if state.has_token.load(Ordering::Relaxed) {
        // Acquire: pairs with the Release in `unpark`.
        state.ordering.swap(false, Ordering::Acquire);
        state.has_token.store(false, Ordering::Relaxed);
    } else {
        state.is_parked.store(true, Ordering::Relaxed);
        loom::thread::park();
        // The flag is still set after a spurious wake-up.
        state.is_parked.store(false, Ordering::Relaxed);
    }
}

#[track_caller]
pub(super) fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    Builder::new().spawn(work).expect("loom's `spawn` never returns an error")
}

pub(super) struct Builder(loom::thread::Builder);

impl Builder {
    pub(super) fn new() -> Self {
        Self(loom::thread::Builder::new())
    }

    pub(super) fn name(self, name: String) -> Self {
        Self(self.0.name(name))
    }

    pub(super) fn stack_size(self, bytes: usize) -> Self {
        Self(self.0.stack_size(bytes))
    }

    #[track_caller]
    pub(super) fn spawn<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        let state = Arc::default();
        let shared = Arc::clone(&state);
        let raw = self.0.spawn(move || {
            STATE.with(|state| state.set(shared)).expect("a new thread has no parking state");
            work()
        })?;
        Ok(JoinHandle { thread: Thread { raw: raw.thread().clone(), state }, raw })
    }
}

pub(super) struct JoinHandle<T> {
    raw: loom::thread::JoinHandle<T>,
    thread: Thread,
}

impl<T> JoinHandle<T> {
    #[track_caller]
    pub(super) fn join(self) -> std::thread::Result<T> {
        self.raw.join()
    }

    pub(super) fn thread(&self) -> &Thread {
        &self.thread
    }
}
