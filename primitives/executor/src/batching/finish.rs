//! Dropping the handlers of a closed executor after its last task.

use folio_sync::{Arc, Job, Mutex, unwind};

use super::callbacks::{CallbackId, Callbacks};
use super::core::Core;
use super::flush_list::{Done, Until};
use super::frame::Frame;
use super::handlers::Handlers;
use super::outcome::Outcome;
use super::{FinishError, Part};

/// The progress of dropping an executor's handlers.
#[derive(Default)]
pub(super) struct Finish(Mutex<State>);

#[derive(Default)]
struct State {
    stage: Stage,
    /// The callbacks to call once the handlers have been dropped. Allocated for the first one.
    waiting: Option<Box<Callbacks<Done>>>,
    /// Moved here from the handlers when the stage becomes `Finished`.
    outcome: Outcome,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Unrequested,
    /// Tasks may still be running.
    Flushing,
    /// The queue is closed and empty. The thread that leaves this stage drops the handlers.
    Ready,
    Dropping,
    Finished,
}

impl Finish {
    /// Moves from one stage to another, or returns `false` if the current stage is not `from`.
    fn advance(&self, from: Stage, to: Stage) -> bool {
        let mut state = self.0.lock();
        let is_due = state.stage == from;
        if is_due {
            state.stage = to;
        }
        is_due
    }

    /// Removes and returns the callback `id`, unless it has been taken to be called.
    pub(super) fn cancel(&self, id: CallbackId) -> Option<Done> {
        self.0.lock().waiting.as_mut()?.remove(id)
    }

    /// Returns the result of the executor's work. The handlers must have been dropped.
    pub(super) fn outcome(&self) -> Result<(), FinishError> {
        self.0.lock().outcome.to_result()
    }
}

/// Closes the executor, and calls `done` once its tasks have finished and its handlers have been dropped.
///
/// Returns the ID of `done`, unless the handlers had already been dropped.
pub(super) fn begin<T: Send + 'static, const N: usize>(
    core: &Arc<Core<T, N>>,
    done: Done,
) -> Option<CallbackId> {
    core.close();
    let mut state = core.finish.0.lock();
    if state.stage == Stage::Finished {
        drop(state);
        core.complete_flush(done);
        return None;
    }
    let id = state.waiting.get_or_insert_default().push(done);
    drop(state);

    if core.finish.advance(Stage::Unrequested, Stage::Flushing) {
        let shared = Arc::clone(core);
        core.on_flushed(Until::Dequeued, Box::new(move || dispose(&shared)));
    }
    Some(id)
}

/// Drops the handlers on the delegate, since their destructors may block. The queue must be closed and empty.
fn dispose<T: Send + 'static, const N: usize>(core: &Arc<Core<T, N>>) {
    core.finish.advance(Stage::Flushing, Stage::Ready);
    let disposal = Disposal(Arc::clone(core));
    if !core.is_inside() {
        // If the delegate is gone, or rejects or drops the job, that drops `disposal` too.
        drop(core.use_delegate(|delegate| delegate.submit(Job::new(move || drop(disposal)))));
    }
}

/// Drops the handlers when it is dropped.
struct Disposal<T: Send + 'static, const N: usize>(Arc<Core<T, N>>);

impl<T: Send + 'static, const N: usize> Drop for Disposal<T, N> {
    fn drop(&mut self) {
        drop_handlers_if_ready(&self.0);
    }
}

/// Drops the handlers and completes the callbacks, if only that remains to be done and no other thread does it.
pub(super) fn drop_handlers_if_ready<T: Send + 'static, const N: usize>(core: &Core<T, N>) {
    if !core.finish.advance(Stage::Ready, Stage::Dropping) {
        return;
    }
    let Handlers { run, reject, mut outcome, .. } = core.handlers.with_mut(|handlers| {
        // SAFETY: a flush of the closed queue has completed, so every turn happened before, and no other can
        // begin. Only one thread leaves `Ready`.
        unsafe { handlers.replace(Handlers::new(Handlers::placeholder())) }
    });
    // In the frame, a destructor that waits for `finish` gets an error instead of a deadlock.
    Frame::within(core.identity(), false, |_| {
        for dropped in [unwind::catch(|| drop(run)), unwind::catch(|| drop(reject))] {
            if let Err(payload) = dropped {
                outcome.record_panic(Part::Drop, &payload);
                core.report(Part::Drop, payload);
            }
        }
    });
    core.delegate.let_go(|payload| core.report(Part::Delegate, payload));

    let mut state = core.finish.0.lock();
    state.stage = Stage::Finished;
    state.outcome = outcome;
    let waiting = state.waiting.get_or_insert_default().take_all();
    drop(state);
    for done in waiting {
        core.complete_flush(done);
    }
}
