//! One operation on a remote: stop its replicator, change its cursor, and start a new replicator.

use std::hash::{BuildHasher, RandomState};

use folio_ledger::{CursorError, CursorOptions, Done, ManagedCursor, Unanswered};
use folio_sync::{Arc, Mutex};

use super::remotes::{Remotes, Reply};
use crate::backlog::CursorKind;
use crate::error::ReplicationError;
use crate::options::{PayloadFormat, RemoteOptions};
use crate::replicate::{Mailbox, Progress, RemoteState, Replicator, ReplicatorParts, StoredRemote};
use crate::util::StdArc;

/// The start of the ledger property that holds the random part of a remote's stream ID.
///
/// It outlives the remote, so that a remote that is added again continues its stream.
const STREAM_PROPERTY: &str = "folio.stream.";

/// An operation in progress.
pub(super) struct Change {
    remotes: StdArc<Remotes>,
    name: String,
    cursor: String,
    progress: Arc<Mutex<Progress>>,
    done: Reply,
}

impl Change {
    /// Gives the remote `name` the settings `target`, or removes it if that is `None`.
    pub(super) fn begin(
        remotes: &StdArc<Remotes>,
        name: String,
        cursor: String,
        target: Option<StoredRemote>,
        done: Reply,
    ) {
        let (progress, replicator) = (remotes.progress(&name), remotes.take_replicator(&name));
        let change = Self { remotes: StdArc::clone(remotes), name, cursor, progress, done };
        let on_stopped = move || {
            change.progress.lock().state = RemoteState::Connecting;
            match target {
                Some(target) => change.open_to_store(target),
                None => change.remove(),
            }
        };
        match replicator {
            Some(replicator) => replicator.stop(on_stopped),
            None => on_stopped(),
        }
    }

    /// Returns a callback that passes a successful result to `next`, and fails the change otherwise.
    fn then<T: 'static, E: Unanswered + Into<CursorError> + 'static>(
        self,
        next: impl FnOnce(Self, T) + Send + 'static,
    ) -> Done<T, E> {
        Done::new(move |result: Result<T, E>| match result {
            Ok(value) => next(self, value),
            Err(error) => self.finish(Err(ReplicationError::stored(error))),
        })
    }

    fn finish(self, result: Result<(), ReplicationError>) {
        let Self { remotes, name, progress, done, .. } = self;
        if let Err(error) = &result {
            Remotes::on_failure(&remotes, &name, &progress, error.clone());
        }
        done.complete(result);
        Remotes::run_next(&remotes);
    }

    fn remove(self) {
        let (ledger, cursor) = (Arc::clone(&self.remotes.ledger), self.cursor.clone());
        let on_deleted = self.then(|change, ()| {
            change.remotes.forget(&change.name);
            tracing::info!(topic = change.remotes.context.topic, remote = change.name, "remote removed");
            change.finish(Ok(()));
        });
        ledger.delete_cursor(&cursor, on_deleted);
    }

    fn open_to_store(self, target: StoredRemote) {
        let (ledger, cursor) = (Arc::clone(&self.remotes.ledger), self.cursor.clone());
        // A repair resumes from the first unacknowledged entry, so it skips nothing.
        let (first, properties) = (target.options.start.position(), target.encode());
        let options = CursorOptions { first, properties, create: true, repair: true };
        ledger.open_cursor(&cursor, options, || (), self.then(|change, cursor| change.store(cursor, target)));
    }

    fn store(self, cursor: ManagedCursor, target: StoredRemote) {
        let stored = cursor.properties();
        let updated = if !CursorKind::Remote.matches(&stored) {
            // A subscription has taken the name since it was chosen.
            Err(CursorError::AlreadyOpen)
        } else if StoredRemote::decode(&stored) == target {
            Ok(())
        } else {
            cursor.set_properties(target.encode())
        };
        if let Err(error) = updated {
            drop(cursor);
            return self.finish(Err(ReplicationError::stored(error)));
        }
        cursor.close(self.then(move |change, _| {
            if target.is_paused {
                tracing::info!(topic = change.remotes.context.topic, remote = change.name, "remote paused");
                change.finish(Ok(()));
            } else if change.remotes.format == PayloadFormat::Raw {
                // The topic was reopened with raw payloads, all of which would be skipped as malformed.
                change.finish(Err(ReplicationError::RawTopic));
            } else {
                change.identify_stream(target.options);
            }
        }));
    }

    /// Loads the random part of the stream ID, or persists a new one before anything is sent under it.
    fn identify_stream(self, options: RemoteOptions) {
        let (ledger, property) =
            (Arc::clone(&self.remotes.ledger), format!("{STREAM_PROPERTY}{}", self.name));
        let stored = ledger.properties().get(&property).and_then(|value| u64::from_str_radix(value, 16).ok());
        let is_diverged = self.progress.lock().is_diverged;
        if let (Some(random), false) = (stored, is_diverged) {
            return self.start(options, random);
        }
        // The standard library seeds its hashers from the operating system.
        let random = RandomState::new().hash_one(&property);
        let on_stored = self.then(move |change, ()| {
            change.progress.lock().is_diverged = false;
            change.start(options, random);
        });
        ledger.set_property(&property, &format!("{random:016x}"), on_stored);
    }

    fn start(self, options: RemoteOptions, random: u64) {
        let (ledger, cursor) = (Arc::clone(&self.remotes.ledger), self.cursor.clone());
        // A repair renumbers entries and changes the ledger's ID, so it begins a new stream.
        let stream_id = random.wrapping_add(ledger.id());
        let mailbox = Mailbox::new(Arc::clone(&self.remotes.executor));
        let listener = Arc::clone(&mailbox);
        let on_opened = self.then(move |change, cursor| {
            let (context, progress) = (Arc::clone(&change.remotes.context), Arc::clone(&change.progress));
            let (remotes, name, failed) =
                (StdArc::downgrade(&change.remotes), change.name.clone(), Arc::clone(&progress));
            let on_failure = move |error| {
                if let Some(remotes) = remotes.upgrade() {
                    Remotes::on_failure(&remotes, &name, &failed, error);
                }
            };
            let parts = ReplicatorParts { context, options, stream_id, cursor, mailbox, progress };
            change.remotes.set_replicator(&change.name, Replicator::start(parts, on_failure));
            change.finish(Ok(()));
        });
        let existing = CursorOptions { create: false, ..CursorOptions::default() };
        ledger.open_cursor(&cursor, existing, move || listener.wake(), on_opened);
    }
}
