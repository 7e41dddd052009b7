//! Dropping the handlers of a closed executor after its last task.

use folio_sync::{Arc, Job, Mutex, unwind};

use super::Part;
use super::core::{Core, Handlers};
use super::flush::Done;
use super::frame::Frame;
use super::handler::Closure;

/// The callbacks that wait for the handlers to be dropped, or `None` once they have been.
///
/// The thread that adds the first callback arranges the drop.
pub(super) struct Finish(Mutex<Option<Vec<Done>>>);

impl Default for Finish {
    fn default() -> Self {
        Self(Mutex::new(Some(Vec::new())))
    }
}

/// Closes the executor, and calls `done` once its tasks have finished and its handlers have been dropped.
pub(super) fn begin<T: Send + 'static, const N: usize>(core: &Arc<Core<T, N>>, done: Done) {
    core.close();
    let mut state = core.finish.0.lock();
    let Some(waiting) = state.as_mut() else {
        drop(state);
        return core.complete_flush(done);
    };
    waiting.push(done);
    let is_first = waiting.len() == 1;
    drop(state);
    if is_first {
        let shared = Arc::clone(core);
        core.on_flushed(Box::new(move || dispose(&shared)));
    }
}

/// Drops the handlers on the delegate, since their destructors may block. The queue must be closed and empty.
fn dispose<T: Send + 'static, const N: usize>(core: &Arc<Core<T, N>>) {
    let disposal = Disposal(Arc::clone(core));
    if !core.is_inside() {
        // If the delegate is gone, or rejects or drops the job, that drops `disposal` too.
        drop(core.use_delegate(|delegate| delegate.submit(Job::new(move || drop(disposal)))));
    }
}

/// Drops the handlers when it is dropped. Created once, after the queue's last turn has ended.
struct Disposal<T: Send + 'static, const N: usize>(Arc<Core<T, N>>);

impl<T: Send + 'static, const N: usize> Drop for Disposal<T, N> {
    fn drop(&mut self) {
        let core = &*self.0;
        let Handlers { run, reject } = core.handlers.with_mut(|handlers| {
            // SAFETY: a flush of the closed queue has completed, so every turn happened before, and no other can
            // begin. There is only one `Disposal`.
            unsafe { handlers.replace(Handlers { run: Box::new(Closure(drop)), reject: Box::new(drop) }) }
        });
        // In the frame, a destructor that waits for `finish` gets an error instead of a deadlock.
        Frame::within(core.identity(), false, |_| {
            for dropped in [unwind::catch(|| drop(run)), unwind::catch(|| drop(reject))] {
                if let Err(payload) = dropped {
                    core.report(Part::Drop, payload);
                }
            }
        });
        core.delegate.let_go(|payload| core.report(Part::Delegate, payload));
        let waiting = core.finish.0.lock().take();
        for done in waiting.into_iter().flatten() {
            core.complete_flush(done);
        }
    }
}
