//! One operation on a remote: stop its replicator, change its cursor, and start a new replicator.

use std::hash::{BuildHasher, RandomState};

use folio_ledger::unstable::{CursorCallbacks, LedgerCallbacks};
use folio_ledger::{CursorError, CursorOptions, Done, ManagedCursor, Properties, Unanswered};
use folio_sync::{Arc, Mutex};

use super::remotes::{Remotes, Reply};
use super::unchecked;
use crate::backlog::CursorKind;
use crate::error::ReplicationError;
use crate::options::{InitialPosition, PayloadFormat, RemoteOptions};
use crate::replicate::{
    Check, Divergence, Mailbox, Progress, RemoteState, Replicator, ReplicatorParts, StoredRemote,
};
use crate::util::StdArc;

/// The start of the name of the ledger property that holds a remote's [`StoredStream`].
pub(super) const STREAM_PROPERTY: &str = "folio.stream.";

/// The identity of a remote's stream. It outlives the remote, so that adding it again copies nothing twice.
#[derive(Clone, Copy)]
pub(super) struct StoredStream {
    /// The random part of the stream ID.
    random: u64,
    /// Whether the stream began at the earliest entry. Only then can a new remote continue it, because the
    /// destination would discard the entries that the stream has left out.
    is_complete: bool,
}

impl StoredStream {
    /// Returns the stream of the remote `name` from the `properties` of its topic.
    pub(super) fn read(properties: &Properties, name: &str) -> Option<Self> {
        Self::decode(properties.get(&format!("{STREAM_PROPERTY}{name}"))?)
    }

    /// Returns the stream ID. A repair that renumbers entries changes the managed ledger's ID, and so this one too.
    pub(super) fn id(self, managed_ledger: u64) -> u64 {
        self.random.wrapping_add(managed_ledger)
    }

    /// Ignores unknown words. They are never lost, because the property changes only for a new stream.
    fn decode(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let random = u64::from_str_radix(words.next()?, 16).ok()?;
        Some(Self { random, is_complete: words.all(|word| word != "partial") })
    }

    fn encode(self) -> String {
        format!("{:016x}{}", self.random, if self.is_complete { "" } else { " partial" })
    }
}

/// What a [`Change`] does to a remote.
pub(super) enum Target {
    Create(StoredRemote),
    Update(StoredRemote),
    Remove,
}

/// An operation in progress.
pub(super) struct Change {
    remotes: StdArc<Remotes>,
    name: String,
    cursor: String,
    progress: Arc<Mutex<Progress>>,
    done: Reply,
}

impl Change {
    /// Applies `target` to the remote `name`, whose cursor is called `cursor`.
    pub(super) fn begin(
        remotes: &StdArc<Remotes>,
        name: String,
        cursor: String,
        target: Target,
        done: Reply,
    ) {
        let (progress, replicator) = (remotes.progress(&name), remotes.take_replicator(&name));
        let change = Self { remotes: StdArc::clone(remotes), name, cursor, progress, done };
        let on_stopped = move || {
            change.progress.lock().state = RemoteState::Connecting;
            match target {
                Target::Create(remote) => change.create(remote),
                Target::Update(remote) => change.open_to_store(remote),
                Target::Remove => change.remove(),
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
        let ledger = self.remotes.ledger.clone();
        let cursor = self.cursor.clone();
        let on_deleted = self.then(|change, ()| {
            change.progress.lock().reset();
            tracing::info!(topic = change.remotes.context.topic, remote = change.name, "remote removed");
            change.finish(Ok(()));
        });
        ledger.delete_cursor_then(&cursor, on_deleted);
    }

    /// Continues the stream of an earlier remote with this name if that is safe, then creates the cursor.
    fn create(self, target: StoredRemote) {
        let is_complete = target.options.start == InitialPosition::Earliest;
        if is_complete && self.stored_stream().is_some_and(|stream| stream.is_complete) {
            return self.open_to_store(target);
        }
        self.new_stream(is_complete, |change, _| change.open_to_store(target));
    }

    fn open_to_store(self, target: StoredRemote) {
        let ledger = self.remotes.ledger.clone();
        let cursor = self.cursor.clone();
        // A repair resumes from the first unacknowledged entry, so it skips nothing.
        let (first, properties) = (target.options.start.position(), target.encode(Properties::new()));
        let options = CursorOptions { first, properties, create: true, repair: true };
        ledger.open_cursor_then(
            &cursor,
            options,
            || (),
            self.then(|change, cursor| change.store(cursor, target)),
        );
    }

    fn store(self, cursor: ManagedCursor, target: StoredRemote) {
        let stored = cursor.properties();
        let updated = if !CursorKind::Remote.matches(&stored) {
            // A subscription has taken the name since it was chosen.
            Err(CursorError::AlreadyOpen)
        } else if StoredRemote::decode(&stored) == target {
            Ok(())
        } else {
            cursor.set_properties(target.encode(Properties::clone(&stored)))
        };
        if let Err(error) = updated {
            drop(cursor);
            return self.finish(Err(ReplicationError::stored(error)));
        }
        cursor.close_then(self.then(move |change, _| {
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

    fn stored_stream(&self) -> Option<StoredStream> {
        StoredStream::read(&self.remotes.ledger.properties(), &self.name)
    }

    /// Persists a new stream, and passes it to `next`.
    fn new_stream(self, is_complete: bool, next: impl FnOnce(Self, StoredStream) + Send + 'static) {
        let ledger = self.remotes.ledger.clone();
        let property = format!("{STREAM_PROPERTY}{}", self.name);
        // The standard library seeds its hashers from the operating system.
        let stream = StoredStream { random: RandomState::new().hash_one(&property), is_complete };
        ledger.set_property_then(
            &property,
            &stream.encode(),
            self.then(move |change, ()| next(change, stream)),
        );
    }

    /// Starts the replicator, with a new stream if the stored one is missing or has diverged.
    fn identify_stream(self, options: RemoteOptions) {
        let (stored, divergence) = (self.stored_stream(), self.progress.lock().divergence);
        if let Some(stream) = stored.filter(|_| divergence != Divergence::Detected) {
            return self.start(options, stream);
        }
        self.new_stream(stored.is_some_and(|stream| stream.is_complete), |change, stream| {
            change.progress.lock().divergence = Divergence::NewStream;
            change.start(options, stream);
        });
    }

    fn start(self, options: RemoteOptions, stream: StoredStream) {
        let ledger = self.remotes.ledger.clone();
        let cursor = self.cursor.clone();
        let stream_id = stream.id(ledger.id());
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
            let ledger = change.remotes.ledger.clone();
            let name = change.name.clone();
            let check = match unchecked::first(&ledger, &name) {
                Some(_) => Check::Due(Box::new(move |done| unchecked::clear(&ledger, &name, done))),
                None => Check::Persisted,
            };
            let parts = ReplicatorParts { context, options, stream_id, cursor, mailbox, progress, check };
            change.remotes.set_replicator(&change.name, Replicator::start(parts, on_failure));
            change.finish(Ok(()));
        });
        let existing = CursorOptions { create: false, ..CursorOptions::default() };
        ledger.open_cursor_then(&cursor, existing, move || listener.wake(), on_opened);
    }
}
