//! Collects the results of a read that was split into subranges.

use folio_sync::unwind::drop_all;
use folio_sync::{Arc, Mutex};

use super::Done;
use super::storage::StorageFailure;

/// The result of each subrange of a read, in entry order.
pub(crate) type Parts<V> = Vec<Result<Vec<V>, StorageFailure>>;

/// The results received so far for a split read.
struct Gathered<V> {
    parts: Vec<Option<Result<Vec<V>, StorageFailure>>>,
    missing: usize,
    done: Option<Box<dyn FnOnce(Parts<V>) + Send>>,
}

impl<V> Gathered<V> {
    /// Stores the result at index `at`. Returns the callback and all results if none is outstanding.
    #[allow(clippy::type_complexity, reason = "returns a boxed callback together with its argument")]
    fn take(
        &mut self,
        at: usize,
        part: Result<Vec<V>, StorageFailure>,
    ) -> Option<(Box<dyn FnOnce(Parts<V>) + Send>, Parts<V>)> {
        self.parts[at] = Some(part);
        self.missing -= 1;
        if self.missing > 0 {
            return None;
        }

        Some((self.done.take()?, self.parts.drain(..).flatten().collect()))
    }
}

/// Returns one callback for each of `parts` subranges. The last to run calls `done` with all the results.
pub(crate) fn gather<V: Send + 'static>(
    parts: usize,
    done: impl FnOnce(Parts<V>) + Send + 'static,
) -> impl Iterator<Item = Done<V>> {
    let gathered =
        Gathered { parts: (0..parts).map(|_| None).collect(), missing: parts, done: Some(Box::new(done)) };
    let gathered = Arc::new(Mutex::new(gathered));

    (0..parts).map(move |at| {
        let gathered = Arc::clone(&gathered);
        Box::new(move |part| {
            // A statement of its own, so that the lock is released before the callback runs.
            let last = gathered.lock().take(at, part);
            if let Some((done, parts)) = last {
                done(parts);
            }
        }) as Done<V>
    })
}

/// Returns the entries of each subrange if all of them succeeded.
///
/// # Errors
/// Returns the first failure, and drops the entries of the other subranges.
pub(crate) fn whole<V>(parts: Parts<V>) -> Result<Vec<Vec<V>>, StorageFailure> {
    if let Some(failure) = parts.iter().find_map(|part| part.as_ref().err().cloned()) {
        drop_all(parts.into_iter().flatten().flatten());
        return Err(failure);
    }
    Ok(parts.into_iter().flatten().collect())
}

/// Returns the concatenated entries of the subranges, stopping after the first short one.
///
/// `wanted` is the number of entries requested for each subrange.
///
/// # Errors
/// Returns the first failure if any subrange failed.
pub(crate) fn concatenate<V>(parts: Parts<V>, wanted: &[usize]) -> Result<Vec<V>, StorageFailure> {
    let parts = whole(parts)?;

    let mut all = Vec::new();
    let mut parts = parts.into_iter().zip(wanted);
    for (part, wanted) in parts.by_ref() {
        let is_short = part.len() < *wanted;
        all.extend(part);
        if is_short {
            break;
        }
    }

    drop_all(parts.flat_map(|(part, _)| part));
    Ok(all)
}
