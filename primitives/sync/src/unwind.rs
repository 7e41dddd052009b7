//! Helpers for catching panics in user code.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A panic payload.
pub type Payload = Box<dyn Any + Send>;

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
/// Returns the panic payload if `f` panics.
pub fn catch<R>(f: impl FnOnce() -> R) -> Result<R, Payload> {
    catch_unwind(AssertUnwindSafe(f))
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
    } else {
        "a panic without a message"
    }
}
