//! Lets the thread that has a receipt or a message for an idle connection write it, instead of waking its task.
//!
//! Between polls, the task leaves a connection that waits only for input in a [`Lender`]. The lender is also the
//! waker of the connection's mailbox. Within an [`inline::scope`], it borrows the connection and calls
//! [`Flush::flush`]. In every other case, and whenever something is left to do, it wakes the task.

use std::sync::Arc;
use std::task::{Wake, Waker};

use folio_executor::{Job, inline};
use folio_sync::{Mutex, SharedJob};

/// The work that another thread may do for a task.
pub(super) trait Flush: Send + 'static {
    /// Handles what has arrived, and returns `true` if that leaves nothing for the task to do.
    ///
    /// It must then have arranged for `waker` to be woken by the next arrival.
    fn flush(&mut self, waker: &Waker) -> bool;
}

enum Place<T> {
    /// The task has the value, or has ended.
    Task,
    Lender(T),
    /// Another thread has the value. If `is_wanted`, the task has been polled meanwhile.
    Borrowed {
        is_wanted: bool,
    },
    /// The value was dropped by a panic of the thread that had borrowed it.
    Lost,
}

struct State<T> {
    place: Place<T>,
    task: Waker,
}

struct Shared<T> {
    state: Mutex<State<T>>,
    this: std::sync::Weak<Self>,
}

/// The task's handle. Dropping it drops the value, at once or when its borrower is done.
pub(super) struct Lender<T> {
    shared: Arc<Shared<T>>,
    waker: Waker,
    kept: Option<T>,
}

/// The result of [`Lender::reclaim`].
pub(super) enum Reclaimed<'a, T> {
    /// The value, and the waker for arrivals that another thread may handle.
    Here(&'a mut T, &'a Waker),
    /// The task is woken when the value is back.
    Borrowed,
    Lost,
}

impl<T: Flush> Lender<T> {
    pub(super) fn new(value: T) -> Self {
        let state = Mutex::new(State { place: Place::Task, task: Waker::noop().clone() });
        let shared = Arc::new_cyclic(|this| Shared { state, this: this.clone() });
        Self { waker: Waker::from(Arc::clone(&shared)), shared, kept: Some(value) }
    }

    /// Takes the value back, and makes `task` the one to wake.
    pub(super) fn reclaim(&mut self, task: &Waker) -> Reclaimed<'_, T> {
        let mut state = self.shared.state.lock();
        state.task.clone_from(task);
        match std::mem::replace(&mut state.place, Place::Task) {
            Place::Lender(value) => self.kept = Some(value),
            Place::Borrowed { .. } => {
                state.place = Place::Borrowed { is_wanted: true };
                return Reclaimed::Borrowed;
            }
            Place::Task | Place::Lost => {}
        }
        self.kept.as_mut().map_or(Reclaimed::Lost, |value| Reclaimed::Here(value, &self.waker))
    }

    /// Lets other threads borrow the value until the next [`reclaim`](Self::reclaim).
    pub(super) fn lend(&mut self) {
        if let Some(value) = self.kept.take() {
            self.shared.state.lock().place = Place::Lender(value);
        }
    }

    /// Returns the value, unless it is lent.
    pub(super) fn into_inner(mut self) -> Option<T> {
        self.kept.take()
    }
}

impl<T> Drop for Lender<T> {
    fn drop(&mut self) {
        // Dropping the value can wake this lender, so it must happen outside the lock.
        let place = std::mem::replace(&mut self.shared.state.lock().place, Place::Task);
        drop(place);
    }
}

impl<T> Shared<T> {
    fn wake_task(&self) {
        let task = self.state.lock().task.clone();
        task.wake();
    }
}

impl<T: Flush> Wake for Shared<T> {
    fn wake(self: Arc<Self>) {
        inline::defer(Job::shared(self));
    }
}

impl<T: Flush> SharedJob for Shared<T> {
    fn run(&self, _: &Arc<dyn SharedJob>) {
        let mut state = self.state.lock();
        let mut value = match std::mem::replace(&mut state.place, Place::Borrowed { is_wanted: false }) {
            Place::Lender(value) => value,
            other => {
                state.place = other;
                drop(state);
                return self.wake_task();
            }
        };
        drop(state);
        let waker = self.this.upgrade().map(Waker::from);
        let flushed = folio_sync::unwind::catch(|| waker.is_some_and(|waker| value.flush(&waker)));
        let mut state = self.state.lock();
        // Otherwise the task has ended.
        let Place::Borrowed { is_wanted } = state.place else { return drop(state) };
        state.place = if flushed.is_ok() { Place::Lender(value) } else { Place::Lost };
        drop(state);
        if is_wanted || !flushed.is_ok_and(|is_done| is_done) {
            self.wake_task();
        }
    }

    fn abandoned(&self, _: &Arc<dyn SharedJob>) {
        self.wake_task();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    type Action = Box<dyn FnMut() -> bool + Send>;

    impl Flush for Action {
        fn flush(&mut self, _: &Waker) -> bool {
            self()
        }
    }

    /// A task that has lent its value. A flush can act as the task, because it can reach the lender.
    #[derive(Default)]
    struct Task {
        lender: Mutex<Option<Lender<Action>>>,
        wakes: Arc<Wakes>,
        flushes: AtomicUsize,
    }

    impl Task {
        /// Returns the task and the waker for arrivals. Only the value holds a second reference to the task.
        fn lending(flush: fn(&Self) -> bool) -> (Arc<Self>, Waker) {
            let task = Arc::new(Self::default());
            let this = Arc::clone(&task);
            let mut lender = Lender::<Action>::new(Box::new(move || {
                this.flushes.fetch_add(1, Ordering::Relaxed);
                flush(&this)
            }));
            let Reclaimed::Here(_, waker) = lender.reclaim(&Arc::clone(&task.wakes).into()) else { panic!() };
            let waker = waker.clone();
            lender.lend();
            *task.lender.lock() = Some(lender);
            (task, waker)
        }

        fn reclaim(&self) -> &'static str {
            match self.lender.lock().as_mut().map(|lender| lender.reclaim(&Arc::clone(&self.wakes).into())) {
                Some(Reclaimed::Here(..)) => "here",
                Some(Reclaimed::Borrowed) => "borrowed",
                Some(Reclaimed::Lost) | None => "lost",
            }
        }

        fn flushes_and_wakes(&self) -> (usize, usize) {
            (self.flushes.load(Ordering::Relaxed), self.wakes.0.load(Ordering::Relaxed))
        }
    }

    fn wake_in_scope(waker: &Waker) {
        inline::scope(|| true, || waker.wake_by_ref());
    }

    #[test]
    fn only_a_scope_flushes_and_only_while_the_value_is_lent() {
        let (task, waker) = Task::lending(|_| true);
        wake_in_scope(&waker);
        wake_in_scope(&waker);
        assert_eq!(task.flushes_and_wakes(), (2, 0));
        waker.wake_by_ref();
        assert_eq!(task.flushes_and_wakes(), (2, 1));
        assert_eq!(task.reclaim(), "here");
        wake_in_scope(&waker);
        assert_eq!(task.flushes_and_wakes(), (2, 2));
    }

    #[test]
    fn the_task_is_woken_if_a_flush_leaves_work_or_was_in_its_way() {
        let flushes: [fn(&Task) -> bool; 2] = [|_| false, |task| task.reclaim() == "borrowed"];
        for flush in flushes {
            let (task, waker) = Task::lending(flush);
            wake_in_scope(&waker);
            assert_eq!((task.flushes_and_wakes(), task.reclaim()), ((1, 1), "here"));
        }
    }

    #[test]
    fn a_panic_in_a_flush_ends_the_task() {
        let (task, waker) = Task::lending(|_| panic!("expected"));
        wake_in_scope(&waker);
        assert_eq!((task.flushes_and_wakes(), task.reclaim()), ((1, 1), "lost"));
        assert_eq!(Arc::strong_count(&task), 1);
    }

    #[test]
    fn the_value_is_dropped_when_the_task_ends_even_during_a_flush() {
        for is_flushing in [false, true] {
            let end = |task: &Task| task.lender.lock().take().is_some();
            let (task, waker) = Task::lending(end);
            if is_flushing {
                wake_in_scope(&waker);
            } else {
                assert!(end(&task));
            }
            assert_eq!(Arc::strong_count(&task), 1);
        }
    }
}
