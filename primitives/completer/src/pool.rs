//! Runs overflow completions on a rayon pool.

use folio_sync::{Job, unwind};

/// Returns `true` if the current rayon pool has more than one worker.
///
/// Starts the global pool if needed. If it cannot start, catches rayon's panic and returns `false`.
pub(crate) fn usable() -> bool {
    matches!(unwind::catch(rayon::current_num_threads), Ok(workers) if workers > 1)
}

/// Spawns `job` on the current rayon pool, catching any panic in it.
///
/// # Errors
/// Returns the job if no pool is available or the pool has only one worker, which might itself be waiting for
/// the completion.
pub(crate) fn spawn(job: Job) -> Result<(), Job> {
    if !usable() {
        return Err(job);
    }

    rayon::spawn_fifo(move || {
        if let Err(payload) = unwind::catch(|| Job::isolate(|| job.run())) {
            // The job reports panics in its completion. Any other panic cannot be reported, and rayon would
            // abort the process if it escaped.
            unwind::discard(payload);
        }
    });
    Ok(())
}
