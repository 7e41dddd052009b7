//! The store's side of a backup: taking a snapshot, and answering requests for its parts.

use std::collections::HashMap;
use std::sync::mpsc;
use std::{fmt, io};

use folio_log::unstable::{Access, Lease, LeaseEnd, LogPinner, PinnedFile, PinnedLog, open_file, random_id};
use folio_sync::{Arc, Mutex};

use super::protocol::{
    Contents, Request, SourceFile, Values, chunk_digest, file_stamp, is_zeros, seal, unseal, value_digest,
};
use super::{BackupError, history};
use crate::storage::layer::{Directory, Mode, StoreFile};
use crate::storage::redb::{MetadataSnapshots, RedbMetadata};
use crate::storage::{Done, FileStorage, StoreError};

/// Serves the backups of one store, one at a time.
pub struct BackupSource {
    /// `None` once the store is closed. Locked for the whole of a request.
    state: Mutex<Option<State>>,
}

struct State {
    log: LogPinner,
    metadata: MetadataSnapshots,
    /// Identifies this use of the store in its [history].
    run_id: u64,
    /// The latest snapshot, whose lease may have ended.
    snapshot: Option<Snapshot>,
}

struct Snapshot {
    destination: u64,
    lease: Arc<Lease>,
    contents: Contents,
}

impl BackupSource {
    /// Creates a source that keeps the stores' files locked until it is dropped.
    pub fn new(log: &FileStorage, metadata: &RedbMetadata) -> Self {
        let state =
            State { log: log.pinner(), metadata: metadata.snapshots(), run_id: random_id(), snapshot: None };
        Self { state: Mutex::new(Some(state)) }
    }

    /// Answers a request of [`back_up`](super::back_up). Blocks for two commits or one read.
    ///
    /// # Errors
    /// Fails if the request is malformed, its snapshot has ended, or the store cannot be read.
    pub fn answer(&self, request: &[u8]) -> Result<Vec<u8>, BackupError> {
        let (snapshot, request) = unseal(request).and_then(Request::decode).ok_or(StoreError::Invalid(
            "the request is malformed; use `folio backup` of the server's release",
        ))?;

        let mut state = self.state.lock();
        let state = state.as_mut().ok_or(StoreError::Shut)?;
        match request {
            Request::Start { destination } => state.start(destination),
            Request::Values { after, known } => state.read(snapshot, |_| state.read_values(&after, &known)),
            Request::ReleaseMetadata => state.read(snapshot, |_| {
                state.metadata.release();
                Ok(seal(|_| ()))
            }),
            Request::Chunk { file, offset, known, reads_ahead } => state.read(snapshot, |contents| {
                let file =
                    contents.files.get(file).ok_or(StoreError::Invalid("the snapshot has no such file"))?;
                state
                    .read_chunk(file, offset, known, reads_ahead)
                    .map_err(|error| StoreError::read_failed(&file.name, &error))
            }),
            Request::Ping if snapshot == 0 => Ok(seal(|_| ())),
            Request::Ping => state.read(snapshot, |_| Ok(seal(|_| ()))),
            Request::Release => {
                if state.find(snapshot).is_some() {
                    state.release();
                }
                Ok(seal(|_| ()))
            }
        }
    }

    /// Waits for the request in progress, ends the snapshot, and releases the stores.
    ///
    /// Fails if their files were removed, in which case nothing of them remains.
    pub(crate) fn close(&self) -> Result<(), StoreError> {
        self.state.lock().take().map_or(Ok(()), |state| state.metadata.check_not_removed())
    }
}

impl State {
    fn start(&mut self, destination: u64) -> Result<Vec<u8>, BackupError> {
        // A backup locks its directory, so an earlier one with the same destination has been killed.
        if self
            .snapshot
            .as_ref()
            .is_some_and(|other| other.destination != destination && other.lease.is_active())
        {
            return Err(BackupError::InProgress);
        }
        self.release();

        // A store that can no longer write needs its backup most.
        if let Err(error) = self.metadata.update_history(|stored| history::add_backup(stored, self.run_id)) {
            tracing::warn!(%error, "could not record the backup in the store");
        }

        let lease = Arc::new(Lease::default());
        let contents = self.take_snapshot(&lease).inspect_err(|_| lease.end(LeaseEnd::Released))?;
        tracing::info!(files = contents.files.len(), "a backup has started");

        let response = seal(|out| contents.encode(out));
        self.snapshot = Some(Snapshot { destination, lease, contents });
        Ok(response)
    }

    fn take_snapshot(&self, lease: &Arc<Lease>) -> Result<Contents, StoreError> {
        let (sender, receiver) = mpsc::channel();
        let metadata = self.metadata.prepare(Arc::clone(lease))?;

        // The log cannot change while its callback runs, so the two snapshots are of the same moment.
        let on_pinned = move |log: Result<PinnedLog, StoreError>| {
            let both = log.and_then(|log| Ok((log, metadata.begin()?)));
            drop(sender.send(both));
        };
        self.log.pin(Arc::clone(lease), Done::new(on_pinned));
        let (log, metadata_fields) = receiver.recv().map_err(|_| StoreError::Dropped)??;

        let mut files = Vec::new();
        for file in log.files() {
            match self.describe(&file) {
                Ok(described) => files.push(described),
                Err(error) if file.is_optional && error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(StoreError::read_failed(&file.name, &error)),
            }
        }
        Ok(Contents { snapshot: random_id(), store_id: log.store_id.unwrap_or(0), metadata_fields, files })
    }

    fn describe(&self, file: &PinnedFile) -> io::Result<SourceFile> {
        let found = open_file(self.log.directory(), file.name.as_ref(), Access::Read)?.metadata()?;

        // A generation tells the uses of a file apart, but a restored store continues its active segment with other
        // records than the original did. The modification time tells those apart.
        let stamp =
            if file.active_end.is_some() { random_id() } else { file_stamp(file.generation, &found)? };
        Ok(SourceFile {
            name: file.name.clone(),
            size: found.len(),
            used_bytes: file.active_end.unwrap_or(found.len()),
            stamp,
        })
    }

    fn find(&self, id: u64) -> Option<&Snapshot> {
        self.snapshot.as_ref().filter(|snapshot| snapshot.contents.snapshot == id)
    }

    /// Returns the result of `read`, unless the snapshot `id` has ended by then.
    fn read(
        &self,
        id: u64,
        read: impl FnOnce(&Contents) -> Result<Vec<u8>, StoreError>,
    ) -> Result<Vec<u8>, BackupError> {
        let ended = |reason: LeaseEnd| BackupError::Source(reason.to_string());
        let snapshot = self.find(id).ok_or_else(|| ended(LeaseEnd::Released))?;

        let response = read(&snapshot.contents);
        snapshot.lease.renew().map_err(ended)?;
        Ok(response?)
    }

    fn read_values(&self, after: &str, known: &[u64]) -> Result<Vec<u8>, StoreError> {
        let known: HashMap<_, _> = known.iter().copied().zip(0..).collect();
        let page = self.metadata.read_page(after)?;

        let mut values = Values { resume_after: page.resume_after, ..Values::default() };
        for (key, stored) in page.values {
            match known.get(&value_digest(&key, &stored)) {
                Some(&index) => values.unchanged.push(index),
                None => values.changed.push((key, stored)),
            }
        }
        Ok(seal(|out| values.encode(out)))
    }

    fn read_chunk(
        &self,
        file: &SourceFile,
        offset: u64,
        known: u64,
        reads_ahead: bool,
    ) -> io::Result<Vec<u8>> {
        // The store's own handle must keep its read-ahead.
        let opened = self.log.directory().open(&file.name, Mode::Read)?;
        if !reads_ahead {
            opened.advise_single_pass();
        }

        let mut chunk = vec![0; file.chunk_len(offset)];
        opened.read_at(offset, &mut chunk)?;

        let is_known = if known == 0 { is_zeros(&chunk) } else { chunk_digest(&chunk) == known };
        if is_known {
            chunk.clear();
        }
        Ok(seal(|out| {
            // Otherwise, adding the digest would move the chunk again.
            out.reserve_exact(chunk.len() + size_of::<u64>());
            out.append(&mut chunk);
        }))
    }

    fn release(&mut self) {
        self.metadata.release();
        if let Some(snapshot) = self.snapshot.take() {
            snapshot.lease.end(LeaseEnd::Released);
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.release();
    }
}

impl fmt::Debug for BackupSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupSource").finish_non_exhaustive()
    }
}
