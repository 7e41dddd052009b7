//! Opens a managed ledger: fences the previous owner, recovers its last ledger and creates a new one.
//!
//! 1. Once per factory, [check and pair](super::pairing) the stores. The next open resumes an interrupted
//!    pairing.
//! 2. Read the record and rewrite it with a greater epoch.
//! 3. Recover the last ledger with that epoch, which fences further appends to it.
//! 4. List the group's ledgers in the log. One that is missing from the ledger list is deleted only if it is
//!    empty or recorded as garbage.
//! 5. Create a new ledger, if the store has capacity.
//! 6. Write the ledger list with the recovered ledger and the new one.
//! 7. Read the durable cursors and [rewrite them](super::load_cursors).
//!
//! A failure from step 2 onwards may leave an epoch without an owner, and a failure in step 5 or 6 may also
//! leave an unlisted ledger. After any failure, the next open uses a greater epoch and finds every confirmed
//! entry.

use std::time::Duration;

use bytes::Bytes;
use folio_cache::CacheManager;
use folio_log::storage::callback::{Done, detach};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, Mutex, SerialExecutor};

use super::budget::WriteBudget;
use super::finish_open::OpenedLedger;
use super::ids::LedgerIdAllocator;
use super::list::ListedLedger;
use super::options::LedgerOptions;
use super::pairing::{accept_missing, accept_unlisted};
use super::record::LedgerRecord;
use super::stores::Stores;
use super::{factory, wall_millis};
use crate::error::LedgerOpenError;
use crate::storage::{self, Expected, LedgerInfo, LogStorage, MetadataStore, StoreError};

/// The stores and services that a managed ledger uses.
#[derive(Clone)]
pub(super) struct LedgerContext {
    pub(super) log: Arc<dyn LogStorage>,
    pub(super) metadata: Arc<dyn MetadataStore>,
    pub(super) cache: CacheManager<Bytes>,
    pub(super) timers: Arc<dyn Timers>,
    pub(super) ids: LedgerIdAllocator,
    pub(super) cursor_budget: Option<Arc<WriteBudget>>,
    pub(super) worker: Arc<dyn SerialExecutor>,
}

impl LedgerContext {
    fn stores(&self) -> Stores {
        Stores { log: Arc::clone(&self.log), metadata: Arc::clone(&self.metadata) }
    }
}

/// The state of an open in progress.
pub(super) struct OpenOp {
    pub(super) context: LedgerContext,
    pub(super) name: String,
    pub(super) options: Arc<LedgerOptions>,
    pub(super) completion: OpenCompletion,
    pub(super) record: LedgerRecord,
    pub(super) version: u64,
    /// Unlisted ledgers to delete.
    pub(super) ledgers_to_delete: Vec<i64>,
    /// Unlisted ledgers to retain.
    pub(super) unlisted: Vec<i64>,
    /// An empty ledger that was removed from the list. The persisted record may still list it.
    discarded_empty_ledger: Option<i64>,
    /// The ledger that this open created.
    pub(super) created_ledger: Option<i64>,
    /// The ID from which the epoch was derived. The new ledger uses it if possible.
    reserved_ledger_id: i64,
    /// Whether a new managed ledger records its creation time.
    pub(super) is_dated: bool,
}

/// The name reservation and callback of a pending open, held until it completes or times out.
///
/// On failure, the name is released before the callback runs.
pub(super) type OpenRequest = (factory::Registration, Done<OpenedLedger, LedgerOpenError>);

pub(super) struct OpenCompletion {
    request: Arc<Mutex<Option<OpenRequest>>>,
    timers: Arc<dyn Timers>,
    timer: Option<TimerId>,
}

impl OpenCompletion {
    fn new(context: &LedgerContext, timeout: Duration, request: OpenRequest) -> Self {
        let timers = &context.timers;
        let request = Arc::new(Mutex::new(Some(request)));
        let pending = Arc::clone(&request);

        let error = StoreError::Failed(format!("the managed ledger was not opened within {timeout:?}"));
        let on_timeout = move || fail_request(&pending, LedgerOpenError::Storage(error));
        let timer_id = timers.once(timeout, Job::new(on_timeout)).ok();
        Self { request, timers: Arc::clone(timers), timer: timer_id }
    }

    /// Returns `true` if the open has neither completed nor timed out.
    fn is_pending(&self) -> bool {
        self.request.lock().is_some()
    }

    /// Takes the request, or returns `None` if it was already completed.
    pub(super) fn take(&self) -> Option<OpenRequest> {
        self.request.lock().take()
    }
}

fn fail_request(request: &Mutex<Option<OpenRequest>>, error: LedgerOpenError) {
    let request = request.lock().take();
    if let Some((registration, done)) = request {
        // Release the name first, so that the callback can retry the open.
        drop(registration);
        done.complete(Err(error));
    }
}

impl Drop for OpenCompletion {
    fn drop(&mut self) {
        if let Some(timer_id) = self.timer.take() {
            let _cancelled = self.timers.cancel(timer_id);
        }

        // If the request is still pending, the worker rejected a step or a store dropped a callback.
        fail_request(&self.request, LedgerOpenError::Unanswered);
    }
}

impl OpenOp {
    pub(super) fn new(
        context: LedgerContext,
        name: String,
        options: Arc<LedgerOptions>,
        registration: factory::Registration,
        done: Done<OpenedLedger, LedgerOpenError>,
    ) -> Box<Self> {
        let record = LedgerRecord::default();
        let timeout = options.metadata_timeout.saturating_mul(4);
        Box::new(Self {
            completion: OpenCompletion::new(&context, timeout, (registration, done)),
            context,
            name,
            options,
            record,
            version: 0,
            ledgers_to_delete: Vec::new(),
            unlisted: Vec::new(),
            discarded_empty_ledger: None,
            created_ledger: None,
            reserved_ledger_id: -1,
            is_dated: false,
        })
    }

    /// Starts a store call, then runs `next` with its result on the ledger's worker.
    pub(super) fn then_result<A: Send + 'static>(
        self: Box<Self>,
        call: impl FnOnce(&LedgerContext, storage::Done<A>),
        next: impl FnOnce(Box<Self>, Result<A, StoreError>) + Send + 'static,
    ) {
        let context = self.context.clone();
        let worker = Arc::clone(&context.worker);
        let done = storage::Done::new(move |result| {
            // A rejected job is dropped along with `self`, which fails the open.
            let _submitted = worker.submit(Job::new(move || {
                // An open that timed out must stop, or it could fence a newer owner.
                if self.completion.is_pending() {
                    next(self, result);
                }
            }));
        });

        contained(|| call(&context, done));
    }

    /// Starts a store call, then runs `next` with its value on the ledger's worker. An error fails the open.
    pub(super) fn then<A: Send + 'static>(
        self: Box<Self>,
        call: impl FnOnce(&LedgerContext, storage::Done<A>),
        next: impl FnOnce(Box<Self>, A) + Send + 'static,
    ) {
        self.then_result(call, move |op, result| match result {
            Ok(value) => next(op, value),
            Err(error) => op.fail(LedgerOpenError::from(error)),
        });
    }

    pub(super) fn fail(self: Box<Self>, error: LedgerOpenError) {
        // Clean up so that repeated failures do not accumulate ledgers.
        for &ledger in
            self.ledgers_to_delete.iter().filter(|ledger| Some(**ledger) != self.discarded_empty_ledger)
        {
            let done = storage::Done::new(|_| ());
            contained(|| self.context.log.delete(ledger, self.record.epoch, done));
        }

        fail_request(&self.completion.request, error);
    }

    /// Runs several store calls, then runs `next` with their result on the ledger's worker.
    pub(super) fn then_async<
        A: Send + 'static,
        F: Future<Output = Result<A, LedgerOpenError>> + Send + 'static,
    >(
        self: Box<Self>,
        calls: impl FnOnce(Stores) -> F,
        next: impl FnOnce(Box<Self>, A) + Send + 'static,
    ) {
        let calls = calls(self.context.stores());
        self.then(
            |_, done| detach(async move { done.complete(Ok(calls.await)) }),
            |op, result| match result {
                Ok(result) => next(op, result),
                Err(error) => op.fail(error),
            },
        );
    }

    pub(super) fn start(self: Box<Self>, factory: factory::LedgerFactory) {
        let name = self.name.clone();
        let options = Arc::clone(&self.options);
        let ids = self.context.ids.clone();
        let clock = Arc::clone(self.context.cache.clock());

        let read = |stores: Stores| async move {
            let unlisted_below =
                factory.pairing().ensure_paired(&stores, &ids, clock.now(), options.metadata_timeout).await?;
            factory.recognize_server().await?;
            // The caller may reopen the stores as soon as the open has failed.
            drop(factory);

            let (mut record, expected) = match stores.load_record(&name).await? {
                None if !options.create => return Err(LedgerOpenError::NotFound),
                None => (LedgerRecord::default(), Expected::Absent),
                Some((deleted, version)) if deleted.is_deleted => {
                    let finished = stores.finish_deletion(&name, &deleted, version).await;
                    if !options.create {
                        return Err(LedgerOpenError::NotFound);
                    }
                    finished?;

                    let LedgerRecord { epoch, revision, unlisted_below, .. } = deleted;
                    (
                        LedgerRecord { epoch, revision, unlisted_below, ..LedgerRecord::default() },
                        Expected::Absent,
                    )
                }
                Some((record, version)) => (record, Expected::Version(version)),
            };

            record.unlisted_below = record.unlisted_below.max(unlisted_below);
            stores.restore_sizes(&mut record).await;
            Ok((record, expected))
        };

        self.then_async(read, Self::on_record_loaded);
    }

    fn on_record_loaded(mut self: Box<Self>, (record, expected): (LedgerRecord, Expected)) {
        self.record = record;
        let above = self.record.epoch;
        self.acquire_epoch(above, expected);
    }

    /// Writes the record with an epoch that is greater than `above` and has never been used.
    ///
    /// The epoch is derived from a unique ledger ID. A counter in the record would restart when the managed
    /// ledger is deleted, and a previous owner could then mistake a new owner's writes for its own.
    fn acquire_epoch(mut self: Box<Self>, above: u64, expected: Expected) {
        // Nothing may be deleted under an epoch that is not persisted yet.
        self.ledgers_to_delete.clear();

        let last = self.record.ledgers.last().map_or(-1, |listed| listed.ledger);
        let above = i64::try_from(above).map_or(i64::MAX, |above| above - 1).max(last);
        let timeout = self.options.metadata_timeout;
        let is_new = self.record.id == 0;

        self.then(
            move |context, done| {
                if is_new {
                    context.ids.reserve_first(above, timeout, done);
                } else {
                    context.ids.reserve(above, timeout, done);
                }
            },
            move |mut op, ledger_id| {
                op.reserved_ledger_id = ledger_id;
                op.record.epoch = ledger_id.cast_unsigned() + 1;
                if is_new {
                    op.record.id = op.record.epoch;
                    if op.is_dated {
                        op.record.created_at = wall_millis(&**op.context.cache.clock());
                    }
                }

                op.write_record(expected, Self::recover_last_ledger);
            },
        );
    }

    /// Commits the record and its page changes, then runs `next`.
    fn write_record(mut self: Box<Self>, expected: Expected, next: fn(Box<Self>)) {
        self.record.revision += 1;
        let pages = self.record.seal_pages();
        let mut changes = vec![self.record.to_change(&self.name, expected)];
        changes.extend(pages);

        self.then_result(
            |context, done| context.metadata.commit(changes, done),
            move |mut op, versions: Result<Vec<Option<u64>>, _>| {
                let version = versions.map(|versions| versions.first().copied().flatten());
                match version.and_then(|version| version.ok_or(StoreError::Dropped)) {
                    Ok(version) => {
                        op.version = version;
                        next(op);
                    }
                    Err(error) => {
                        let may_be_written = matches!(
                            error,
                            StoreError::Conflict { .. } | StoreError::Failed(_) | StoreError::Dropped
                        );
                        let created: Vec<_> = op.created_ledger.take().into_iter().collect();
                        if may_be_written {
                            op.context.stores().discard_unlisted(&op.name, op.record.epoch, created);
                        } else {
                            op.ledgers_to_delete.extend(created);
                        }
                        op.fail(LedgerOpenError::from(error));
                    }
                }
            },
        );
    }

    /// Recovers the last ledger if it is still open.
    ///
    /// The new record already stops previous owners from changing the list. Recovery also fences their
    /// appends.
    fn recover_last_ledger(self: Box<Self>) {
        let open = self.record.ledgers.last().filter(|listed| listed.closed_at == 0);
        let Some(&ListedLedger { ledger, .. }) = open else { return self.find_unlisted() };

        let epoch = self.record.epoch;
        let name = self.name.clone();
        let version = self.version;
        let recover = move |stores: Stores| async move {
            let recovered = stores.recover(ledger, epoch).await;
            if matches!(recovered, Err(StoreError::NoSuchLedger(_))) {
                accept_missing(&stores, &name, version, ledger).await?;
            }
            Ok(recovered)
        };

        self.then_async(recover, Self::on_recovered);
    }

    fn on_recovered(mut self: Box<Self>, recovered: Result<(i64, u64), StoreError>) {
        let closed_at = wall_millis(&**self.context.cache.clock());
        let (entries, bytes) = match recovered {
            Ok(size) => size,
            // The other ledgers can still be read.
            Err(StoreError::NoSuchLedger(_)) => {
                #[cfg(not(any(loom, shuttle)))]
                tracing::error!(
                    name = self.name,
                    "the newest ledger is missing from the log; any entries in it are lost"
                );
                (0, 0)
            }
            Err(error) => return self.retry_if_fenced(error),
        };

        if let Some(listed) = self.record.ledgers.tail.last_mut() {
            *listed = ListedLedger { entries, bytes, closed_at, ..*listed };
        }
        self.find_unlisted();
    }

    /// Retries with a greater epoch if the log store fenced this one. Any other error fails the open.
    ///
    /// The store can hold a greater epoch even if this is the newest owner. After a deletion, a new owner's
    /// epoch may be lower than its predecessor's, which a leftover ledger preserves. If there really is a
    /// newer owner, it has changed the record, and the retry fails the version check.
    fn retry_if_fenced(self: Box<Self>, error: StoreError) {
        match error {
            StoreError::Fenced { epoch: newest } if newest > self.record.epoch => {
                let expected = Expected::Version(self.version);
                self.acquire_epoch(newest, expected);
            }
            error => self.fail(LedgerOpenError::from(error)),
        }
    }

    fn find_unlisted(self: Box<Self>) {
        let name = self.name.clone();
        self.then(
            move |context, done| context.log.list(&name, done),
            |mut op, mut unlisted: Vec<LedgerInfo>| {
                let LedgerRecord { ledgers, garbage, .. } = &mut op.record;
                unlisted.retain(|info| ledgers.find(info.ledger).is_none());
                *garbage = unlisted
                    .iter()
                    .map(|info| info.ledger)
                    .filter(|ledger| garbage.contains(ledger))
                    .collect();

                if unlisted.len() == garbage.len() {
                    return op.classify_unlisted(&unlisted);
                }

                // If the record has changed, the other ledgers may belong to a later owner, even one with a
                // smaller epoch: the managed ledger may have been deleted and recreated.
                let name = op.name.clone();
                let version = op.version;
                op.then_async(
                    |stores| async move { stores.check_version(&name, version).await },
                    move |op, ()| op.classify_unlisted(&unlisted),
                );
            },
        );
    }

    /// Selects the unlisted ledgers to delete: only recorded garbage, and empty ledgers of fenced owners.
    fn classify_unlisted(mut self: Box<Self>, unlisted: &[LedgerInfo]) {
        let is_garbage = |info: &&LedgerInfo| info.last < 0 || self.record.garbage.contains(&info.ledger);
        let (garbage, retained): (Vec<LedgerInfo>, _) = unlisted.iter().partition(is_garbage);
        for info in &retained {
            if let Err(mismatch) = accept_unlisted(&self.name, info.ledger, self.record.unlisted_below) {
                return self.fail(mismatch.into());
            }
        }

        self.ledgers_to_delete = garbage.iter().map(|info| info.ledger).collect();
        self.unlisted = retained.iter().map(|info| info.ledger).collect();
        self.record.unlisted_below = self.unlisted.iter().max().map_or(0, |ledger| ledger + 1);
        self.create_next_ledger();
    }

    fn create_next_ledger(self: Box<Self>) {
        if self.record.terminated.is_some() {
            return self.load_cursors();
        }

        let listed_ids = self.record.ledgers.iter().map(|listed| listed.ledger);
        let above = listed_ids
            .chain(self.ledgers_to_delete.iter().chain(&self.unlisted).copied())
            .max()
            .unwrap_or(-1);
        if self.reserved_ledger_id > above {
            let ledger_id = self.reserved_ledger_id;
            return self.create_ledger(ledger_id);
        }

        let timeout = self.options.metadata_timeout;
        self.then(move |context, done| context.ids.reserve(above, timeout, done), Self::create_ledger);
    }

    fn create_ledger(self: Box<Self>, ledger: i64) {
        let name = self.name.clone();
        let epoch = self.record.epoch;
        self.then_result(
            move |context, done| context.log.create(&name, ledger, epoch, done),
            move |mut op, created| {
                match created {
                    Ok(()) => {
                        op.created_ledger = Some(ledger);
                        // Not recorded as garbage: if the log is an older copy, the real ledger has entries.
                        let empty = op.record.ledgers.tail.pop_if(|last| last.entries == 0);
                        op.discarded_empty_ledger = empty.map(|listed| listed.ledger);
                        op.ledgers_to_delete.extend(op.discarded_empty_ledger);

                        // Avoid spare capacity, because most managed ledgers rarely roll over.
                        op.record.ledgers.tail.reserve_exact(1);
                        op.record.ledgers.tail.push(ListedLedger {
                            ledger,
                            entries: 0,
                            bytes: 0,
                            closed_at: 0,
                        });
                    }
                    // Open anyway, so that consuming or deleting the managed ledger can free space. The first
                    // append creates a ledger.
                    Err(StoreError::Full | StoreError::TooManyLedgers)
                        if op.record.ledgers.last().is_some() => {}
                    Err(error) => return op.retry_if_fenced(error),
                }

                let expected = Expected::Version(op.version);
                op.write_record(expected, Self::load_cursors);
            },
        );
    }
}
