//! Imports a data directory or a backup into an empty cluster.

mod attempts;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};
use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use folio_cluster::ImportTarget;
use folio_ledger::storage::METADATA_FILE;
use folio_ledger::storage::backup::{LOCK_FILE, MARKER_FILE, PREVIOUS};
use folio_ledger::storage::layer::{Directory, Hold, RealDirectory, RealLock};
use folio_ledger::{ImportError, ImportSource, ImportSurvey};
use folio_service::error::Error;
use folio_service::service::import::ToCluster;

use crate::builder::ServerBuilder;

/// The progress at which all entries have been verified, and at which they have been copied.
const VERIFIED_PERCENT: u64 = 20;
const COPIED_PERCENT: u64 = 99;

/// What [`ServerBuilder::import`] has copied, including the share of any interrupted attempts.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ImportReport {
    /// The number of stored topics. Each partition counts as one.
    pub topics: u64,
    /// The number of entries in the topics and their compacted snapshots. A batch of messages is one entry.
    pub entries: u64,
    /// The total size of those entries, in bytes.
    pub bytes: u64,
    /// Whether the import continued an interrupted one.
    pub was_resumed: bool,
}

impl ServerBuilder {
    /// Copies a store to the empty cluster that `storageUrl` and `etcdEndpoints` name, as `folio import` does.
    ///
    /// `source` is a data directory that is not open, or the directory of a backup. It is not changed. No broker can
    /// start until the import is complete. This function blocks, and calls `progress` with the percentage done.
    ///
    /// The cluster's replication is paused, unless [`resume_replication`](Self::resume_replication) is set.
    ///
    /// ```no_run
    /// let builder = folio::Server::builder()
    ///     .set("storageUrl", "s3://bucket/folio")?
    ///     .set("etcdEndpoints", "http://127.0.0.1:2379")?;
    /// builder.clone().import("data", |percent| eprintln!("{percent}%"))?;
    /// let server = builder.connect()?;
    /// # Ok::<(), folio::Error>(())
    /// ```
    ///
    /// # Errors
    /// Returns [`Error::ImportSource`] if the source is open, is damaged or exceeds a limit of the cluster, and
    /// [`Error::Cluster`] if the cluster is unreachable, is not empty or has running brokers. After
    /// [`Error::ImportInterrupted`] or a crash, another call with the unchanged source resumes the import.
    pub fn import(
        self,
        source: impl AsRef<Path>,
        mut progress: impl FnMut(u64),
    ) -> Result<ImportReport, Error> {
        let is_paused = !self.resumes_replication;
        import(source.as_ref(), &self.into_import_target()?, is_paused, &mut progress)
    }
}

/// Performs an import with the default options. Tests call this with in-memory engines.
#[doc(hidden)]
pub fn import_into(
    path: &Path,
    target: &ImportTarget,
    progress: &mut dyn FnMut(u64),
) -> Result<ImportReport, Error> {
    import(path, target, true, progress)
}

/// Performs an import. `is_paused` says whether the cluster's replication starts paused.
fn import(
    path: &Path,
    target: &ImportTarget,
    is_paused: bool,
    progress: &mut dyn FnMut(u64),
) -> Result<ImportReport, Error> {
    let refused = |error: ImportError| Error::ImportSource(error.to_string());

    let _backup_lock = lock_backup(path)?;
    let directory = data_directory(path);

    progress(0);
    let source =
        ImportSource::open(&directory, Box::new(ToCluster), ImportTarget::LIMITS).map_err(refused)?;
    let (survey, fingerprint) = survey(&source).map_err(refused)?;
    let percent = |from: u64, to: u64, done: u64| from + (to - from) * done.min(survey.work) / survey.work;

    // The cluster is checked first, because verifying reads the whole store. An interrupted attempt has done that.
    let was_resumed = target.check(&fingerprint, &survey)?;
    if !was_resumed {
        source.verify(&mut |done| progress(percent(0, VERIFIED_PERCENT, done))).map_err(refused)?;
    }

    attempts::run(&source, &fingerprint, target, is_paused, &mut |done| {
        progress(percent(VERIFIED_PERCENT, COPIED_PERCENT, done));
    })?;

    progress(100);
    Ok(ImportReport { topics: survey.topics, entries: survey.entries, bytes: survey.bytes, was_resumed })
}

/// Returns `path`, or the data directory in it if it is a backup.
fn data_directory(path: &Path) -> PathBuf {
    let nested = ["data", PREVIOUS].into_iter().map(|name| path.join(name)).find(|nested| nested.is_dir());
    nested.filter(|_| !path.join(METADATA_FILE).exists()).unwrap_or_else(|| path.to_owned())
}

/// If `path` is a backup or its data directory, returns a lock that keeps `folio backup` from replacing it.
fn lock_backup(path: &Path) -> Result<Option<RealLock>, Error> {
    let root = [path.to_owned(), path.join("..")].into_iter().find(|root| root.join(MARKER_FILE).exists());
    let Some(root) = root else { return Ok(None) };

    let problem = match RealDirectory::new(root).lock(LOCK_FILE, Hold::Shared) {
        Ok(lock) => return Ok(Some(lock)),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) if error.kind() == ErrorKind::WouldBlock => "`folio backup` is writing to it".to_owned(),
        Err(error) => format!("cannot lock the backup: {error}"),
    };
    Err(Error::ImportSource(problem))
}

/// Surveys the source. Also returns its *fingerprint*, which a moved or copied directory keeps.
fn survey(source: &ImportSource) -> Result<(ImportSurvey, String), ImportError> {
    let mut digest = Context::new(&SHA256);
    let survey = source.survey(&mut |field| {
        digest.update(&(field.len() as u64).to_le_bytes());
        digest.update(field);
    })?;

    Ok((survey, BASE64_STANDARD_NO_PAD.encode(digest.finish())))
}
