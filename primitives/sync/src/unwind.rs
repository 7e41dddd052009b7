//! Helpers for catching panics in user code.
//!
//! # Panics in models
//! Loom reports a data race by panicking, as does a failed assertion. Inside a loom or shuttle execution, a
//! panic that reaches any helper in this module therefore fails the test, with the original message. This
//! covers the handlers, jobs, callbacks and destructors that Folio's crates run.
//!
//! To test recovery from a panic, raise it with [`expected_panic`], or wrap the code that raises it in
//! [`allow_panic`]. Both mark that one panic, so any other panic in the same model still fails it.
//!
//! Outside an execution the helpers catch every panic, although loom or shuttle then prints that no execution
//! is running.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

#[cfg(any(loom, shuttle))]
mod model;

/// A panic payload.
pub type Payload = Box<dyn Any + Send>;

/// The payload of a panic that a model expects. Holds the message.
struct Expected(String);

/// Calls `f` and returns its result, catching any panic.
///
/// Unwind safety is not checked. After a panic, the caller must restore its own invariants and must not reuse
/// state that `f` touched unless the owner of that state allows it.
///
/// ```
/// use folio_sync::unwind;
///
/// assert!(matches!(unwind::catch(|| 7), Ok(7)));
/// let payload = unwind::catch(|| panic!("out of ink")).unwrap_err();
/// assert_eq!(unwind::message(&*payload), "out of ink");
/// unwind::discard(payload);
/// ```
///
/// # Errors
/// Returns the panic payload if `f` panics. Under loom and shuttle, an unexpected panic
/// [fails the model](self#panics-in-models) instead.
pub fn catch<R>(f: impl FnOnce() -> R) -> Result<R, Payload> {
    let result = catch_unwind(AssertUnwindSafe(f));
    #[cfg(any(loom, shuttle))]
    let result = result.map_err(model::fail_unless_expected);
    result
}

/// Starts a panic that can be caught without [failing a model](self#panics-in-models).
///
/// The panic hook does not run, so a model does not print the message once per execution. Read the message
/// from the payload with [`message`].
///
/// ```
/// use folio_sync::unwind;
///
/// let payload = unwind::catch(|| unwind::expected_panic("disk full")).unwrap_err();
/// assert_eq!(unwind::message(&*payload), "disk full");
/// ```
pub fn expected_panic(message: &str) -> ! {
    resume_unwind(Box::new(Expected(message.to_owned())))
}

/// Calls `f`, and turns a panic whose message contains `text` into an [`expected_panic`].
///
/// Other panics propagate unchanged. Wrap the code that panics, inside the handler or job: a panic that
/// another helper catches within `f` never reaches this function.
///
/// ```
/// use folio_sync::unwind;
///
/// let write = |len: usize| assert!(len <= 512, "record too long");
/// let result = unwind::catch(|| unwind::allow_panic("too long", || write(513)));
/// assert_eq!(unwind::message(&*result.unwrap_err()), "record too long");
/// ```
///
/// # Panics
/// Panics if `f` panics, or if `text` is empty, because that would allow every panic.
pub fn allow_panic<R>(text: &str, f: impl FnOnce() -> R) -> R {
    assert!(!text.is_empty(), "`allow_panic` needs part of the expected message, but `text` is empty");
    catch_unwind(AssertUnwindSafe(f)).unwrap_or_else(|payload| match message(&*payload) {
        message if message.contains(text) => expected_panic(message),
        _ => resume_unwind(payload),
    })
}

/// Installs a panic hook that writes directly to stderr, bypassing test output capture.
///
/// Captured output goes to a buffer whose lock is invisible to `ThreadSanitizer`, so two expected panics in
/// one test would be reported as a data race.
#[cfg(tsan)]
extern "C" fn print_panics_at_once() {
    std::panic::set_hook(Box::new(|panic| {
        use std::io::Write;
        let _closed = writeln!(std::io::stderr(), "{panic}");
    }));
}

/// Installs the panic hook before `main`, while the process is single-threaded.
// SAFETY: `.init_array` holds function pointers that are called at process startup. This function ignores the
// arguments passed to it.
#[cfg(tsan)]
#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = print_panics_at_once;

/// Drops a panic payload, catching any panic from its destructor.
///
/// The payload of such a second panic is leaked, because its destructor could panic too.
pub fn discard(payload: Payload) {
    if let Err(again) = catch(move || drop(payload)) {
        std::mem::forget(again);
    }
}

/// Calls `f` and discards its panic, if any. The panic hook still runs.
///
/// Use this around user callbacks and around drops of user-supplied values.
///
/// ```
/// let mut calls = 0;
/// folio_sync::unwind::contained(|| {
///     calls += 1;
///     panic!("callback failed");
/// });
/// assert_eq!(calls, 1);
/// ```
pub fn contained(f: impl FnOnce()) {
    if let Err(payload) = catch(f) {
        discard(payload);
    }
}

/// Calls `f` on each item. If a call panics, discards the panic and continues with the next item.
///
/// The iterator is polled again after a panic, so it must not panic repeatedly without advancing.
///
/// ```
/// let mut quotients = Vec::new();
/// folio_sync::unwind::for_each_contained([2, 0, 3], |divisor| quotients.push(6 / divisor));
/// assert_eq!(quotients, [3, 2]);
/// ```
pub fn for_each_contained<T>(items: impl IntoIterator<Item = T>, mut f: impl FnMut(T)) {
    let mut items = items.into_iter();
    while let Err(payload) = catch(|| items.by_ref().for_each(&mut f)) {
        discard(payload);
    }
}

/// Drops each value separately and discards panics from their destructors.
///
/// Dropping the collection as a whole would abort the process if two destructors panicked.
pub fn drop_all<T>(values: impl IntoIterator<Item = T>) {
    for_each_contained(values, drop);
}

/// Clears `values` like [`Vec::clear`], discarding panics from destructors as [`drop_all`] does.
#[inline]
pub fn clear<T>(values: &mut Vec<T>) {
    // `retain` drops in place and, after a panic, leaves the remaining values in the vector.
    while let Err(payload) = catch(|| values.retain(|_| false)) {
        discard(payload);
    }
}

/// Returns the panic message, or a placeholder if the payload is not a string.
pub fn message(payload: &(dyn Any + Send)) -> &str {
    if let Some(text) = payload.downcast_ref::<&'static str>() {
        text
    } else if let Some(text) = payload.downcast_ref::<String>() {
        text
    } else if let Some(Expected(text)) = payload.downcast_ref() {
        text
    } else {
        "a panic without a message"
    }
}
