//! Copies a source to the cluster, and resumes after temporary failures of etcd.
//!
//! A failed request is not simply repeated, because etcd may still apply it after a later write of the same key.
//! Instead, a new attempt claims the cluster, which fences all earlier requests.

use std::fmt::Display;
use std::time::Duration;

use folio_cluster::{Error as ClusterError, Import, ImportTarget};
use folio_ledger::storage::{MetadataStore, StoreError};
use folio_ledger::{ImportError, ImportSource, ask, wait};
use folio_service::error::Error;
use folio_service::replication::pause::set_paused;

/// The pauses between consecutive attempts that make no progress.
const PAUSE_SECONDS: [u64; 6] = [0, 1, 2, 4, 8, 16];

/// Why an attempt has ended.
enum Failure {
    /// Another attempt may succeed.
    Temporary(String),
    Permanent(Error),
}

/// Completes the import. Calls `progress` with the work done, which never decreases.
pub(super) fn run(
    source: &ImportSource,
    fingerprint: &str,
    target: &ImportTarget,
    is_paused: bool,
    progress: &mut dyn FnMut(u64),
) -> Result<(), Error> {
    let mut pauses = PAUSE_SECONDS.into_iter();
    let mut max_done = 0_u64;

    loop {
        let result = attempt(source, fingerprint, target, is_paused, &mut |done| {
            if done > max_done {
                max_done = done;
                pauses = PAUSE_SECONDS.into_iter();
            }
            progress(max_done);
        });
        let cause = match result {
            Ok(()) => return Ok(()),
            Err(Failure::Permanent(error)) => return Err(error),
            Err(Failure::Temporary(cause)) => cause,
        };

        let seconds = pauses.next().ok_or_else(|| resumable(&cause))?;
        tracing::warn!(%cause, "resuming the import");
        folio_sync::thread::sleep(Duration::from_secs(seconds));
    }
}

fn attempt(
    source: &ImportSource,
    fingerprint: &str,
    target: &ImportTarget,
    is_paused: bool,
    progress: &mut dyn FnMut(u64),
) -> Result<(), Failure> {
    let import = target.begin(fingerprint).map_err(|error| match error {
        ClusterError::Etcd(cause) => Failure::Temporary(cause),
        ClusterError::Storage(cause) => Failure::Permanent(resumable(&cause)),
        refusal => Failure::Permanent(refusal.into()),
    })?;

    let cluster = import.cluster();
    let copied = source.copy_to(&cluster.log(), &cluster.metadata(), &Import::position_key(), progress);

    // Last, so that it overrides the source's value, and the option of an interrupted attempt.
    let copied = copied.and_then(|()| {
        wait(ask(|done| cluster.metadata().commit(vec![set_paused(is_paused)], done)))?;
        Ok(())
    });
    match copied {
        Ok(()) => import.finish().map_err(|error| Failure::Permanent(resumable(&error))),
        Err(error) => Err(abandon(import, &error)),
    }
}

/// Ends an attempt whose copying has failed with `error`, and chooses the remedy.
fn abandon(import: Import<'_>, error: &ImportError) -> Failure {
    let is_denied = import.is_denied();
    let cause = import.abandon().map_or_else(|| error.to_string(), |cause| format!("{error} ({cause})"));

    match error {
        ImportError::Store(StoreError::Dropped | StoreError::Busy | StoreError::ReadFailed(_))
            if !is_denied =>
        {
            Failure::Temporary(cause)
        }
        ImportError::Store(StoreError::Full) => {
            Failure::Permanent(resumable(&"etcd is full, so raise its quota and run `etcdctl alarm disarm`"))
        }
        // A repaired copy has another fingerprint.
        ImportError::Damaged(damage) => Failure::Permanent(Error::ImportInterrupted(format!(
            "the source is damaged: {damage}; resume with an intact copy of it, or run `folio repair` and import its \
             copy into empty prefixes"
        ))),
        _ => Failure::Permanent(resumable(&cause)),
    }
}

fn resumable(cause: &dyn Display) -> Error {
    Error::ImportInterrupted(format!("{cause}; run the import again to resume it"))
}
