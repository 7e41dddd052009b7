//! Opening a managed ledger: the owner before is fenced, its last ledger recovered, and another one made.
//!
//! | step | what is left if it fails |
//! |---|---|
//! | once per factory, the stores are [checked and paired](super::pairing) | a pairing that the next opening resumes |
//! | what is kept is read, and written again with a greater epoch | all as it was, or an epoch that nobody has |
//! | the last ledger is recovered with that epoch: nothing more comes to it | as above |
//! | the group's ledgers are listed: an unlisted one is deleted only if it is empty or recorded as garbage | as above |
//! | another ledger is made, if the store has room for it | one that the list does not have |
//! | the list is written with both | as above |
//! | what is kept of the cursors is read, and [written again](super::load_cursors) | as above, or all is done |
//!
//! So whatever fails, opening it again begins with a higher epoch, and finds all that was acknowledged.

use std::time::Duration;

use bytes::Bytes;
use folio_cache::CacheManager;
use folio_sync::timers::{TimerId, Timers};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, Mutex, SerialExecutor};

use super::ids::LedgerIdAllocator;
use super::ledger::ManagedLedger;
use super::list::ListedLedger;
use super::options::LedgerOptions;
use super::pairing::{PairingCheck, accept_unlisted};
use super::record::LedgerRecord;
use super::stores::Stores;
use super::{factory, task, wall_millis};
use crate::append::AppendSink;
use crate::done::Done;
use crate::error::LedgerOpenError;
use crate::storage::{self, Change, Expected, LedgerInfo, LogStorage, MetadataStore, StoreError};

/// What a managed ledger works with.
#[derive(Clone)]
pub(super) struct LedgerContext {
    pub(super) log: Arc<dyn LogStorage>,
    pub(super) metadata: Arc<dyn MetadataStore>,
    pub(super) cache: CacheManager<Bytes>,
    pub(super) timers: Arc<dyn Timers>,
    pub(super) ids: LedgerIdAllocator,
    pub(super) worker: Arc<dyn SerialExecutor>,
}

/// A managed ledger that is being opened.
pub(super) struct OpenOp<T: Send + 'static> {
    pub(super) context: LedgerContext,
    pub(super) name: String,
    pub(super) options: Arc<LedgerOptions>,
    pub(super) sink: Arc<dyn AppendSink<T>>,
    pub(super) completion: OpenCompletion<T>,
    pub(super) record: LedgerRecord,
    pub(super) version: u64,
    /// Unlisted ledgers that are deleted.
    pub(super) ledgers_to_delete: Vec<i64>,
    /// Unlisted ledgers that are kept.
    pub(super) unlisted: Vec<i64>,
    /// Deletes the pages of a deleted predecessor, with the first write of the new record.
    page_deletions: Vec<Change>,
    /// A ledger that is left out as it is empty: what is written may still have it.
    discarded_empty_ledger: Option<i64>,
    /// The ledger that was made.
    pub(super) created_ledger: Option<i64>,
    /// The number that the epoch was made of, for the next ledger.
    reserved_ledger_id: i64,
}

pub(super) type BoxedOpenOp<T> = Box<OpenOp<T>>;

/// Who asked, until he is told: by the opening, or when that has had its time. The name is free before that.
pub(super) type OpenRequest<T> = (factory::Registration, Done<ManagedLedger<T>, LedgerOpenError>);

pub(super) struct OpenCompletion<T: Send + 'static> {
    request: Arc<Mutex<Option<OpenRequest<T>>>>,
    timers: Arc<dyn Timers>,
    timer: Option<TimerId>,
}

impl<T: Send + 'static> OpenCompletion<T> {
    fn new(around: &LedgerContext, most: Duration, asked: OpenRequest<T>) -> Self {
        let timers = &around.timers;
        let asked = Arc::new(Mutex::new(Some(asked)));
        let late = Arc::clone(&asked);
        let error = StoreError::Failed(format!("the ledger was not opened within {most:?}"));
        let late = move || fail_request(&late, LedgerOpenError::Storage(error));
        let alarm = timers.once(most, Job::new(late)).ok();
        Self { request: asked, timers: Arc::clone(timers), timer: alarm }
    }

    /// Whether he has not been told.
    fn is_pending(&self) -> bool {
        self.request.lock().is_some()
    }

    /// Who asked, unless he has been told.
    pub(super) fn take(&self) -> Option<OpenRequest<T>> {
        self.request.lock().take()
    }
}

fn fail_request<T: Send + 'static>(asked: &Mutex<Option<OpenRequest<T>>>, error: LedgerOpenError) {
    let asked = asked.lock().take();
    if let Some((registered, done)) = asked {
        // It can be opened again by who hears of it.
        drop(registered);
        done.complete(Err(error));
    }
}

impl<T: Send + 'static> Drop for OpenCompletion<T> {
    fn drop(&mut self) {
        if let Some(alarm) = self.timer.take() {
            let _unrun = self.timers.cancel(alarm);
        }
        // Nothing goes on: the worker did not take a step, or a store dropped a call.
        fail_request(&self.request, LedgerOpenError::Unanswered);
    }
}

impl<T: Send + 'static> OpenOp<T> {
    pub(super) fn new(
        around: LedgerContext,
        name: String,
        options: Arc<LedgerOptions>,
        sink: Arc<dyn AppendSink<T>>,
        registered: factory::Registration,
        done: Done<ManagedLedger<T>, LedgerOpenError>,
    ) -> BoxedOpenOp<T> {
        let record = LedgerRecord::default();
        let most = options.metadata_timeout.saturating_mul(4);
        Box::new(Self {
            completion: OpenCompletion::new(&around, most, (registered, done)),
            context: around,
            name,
            options,
            sink,
            record,
            version: 0,
            ledgers_to_delete: Vec::new(),
            unlisted: Vec::new(),
            page_deletions: Vec::new(),
            discarded_empty_ledger: None,
            created_ledger: None,
            reserved_ledger_id: -1,
        })
    }

    /// Goes on with an answer, on the ledger's worker.
    pub(super) fn then_result<A: Send + 'static>(
        self: BoxedOpenOp<T>,
        ask: impl FnOnce(&LedgerContext, storage::Done<A>),
        next: impl FnOnce(BoxedOpenOp<T>, Result<A, StoreError>) + Send + 'static,
    ) {
        let around = self.context.clone();
        let worker = Arc::clone(&around.worker);
        let done = storage::Done::new(move |answer| {
            // One that is not taken is dropped, and with it the call of who waits, which is an answer.
            let _taken = worker.submit(Job::new(move || {
                // One that has had its time goes no further: it would fence who has opened it since.
                if self.completion.is_pending() {
                    next(self, answer);
                }
            }));
        });
        contained(|| ask(&around, done));
    }

    /// Goes on with an answer that is none of an error.
    pub(super) fn then<A: Send + 'static>(
        self: BoxedOpenOp<T>,
        ask: impl FnOnce(&LedgerContext, storage::Done<A>),
        next: impl FnOnce(BoxedOpenOp<T>, A) + Send + 'static,
    ) {
        self.then_result(ask, move |opening, answer| match answer {
            Ok(answer) => next(opening, answer),
            Err(error) => opening.fail(LedgerOpenError::from(error)),
        });
    }

    pub(super) fn fail(self: BoxedOpenOp<T>, error: LedgerOpenError) {
        // However often it fails, ledgers do not pile up.
        for &ledger in
            self.ledgers_to_delete.iter().filter(|ledger| Some(**ledger) != self.discarded_empty_ledger)
        {
            let done = storage::Done::new(|_| ());
            contained(|| self.context.log.delete(ledger, self.record.epoch, done));
        }
        fail_request(&self.completion.request, error);
    }

    /// Runs several store calls, then goes on with their result on the ledger's worker.
    fn then_async<A: Send + 'static, F: Future<Output = Result<A, LedgerOpenError>> + Send + 'static>(
        self: BoxedOpenOp<T>,
        calls: impl FnOnce(Stores) -> F,
        next: impl FnOnce(BoxedOpenOp<T>, A) + Send + 'static,
    ) {
        let calls = calls(Stores {
            log: Arc::clone(&self.context.log),
            metadata: Arc::clone(&self.context.metadata),
        });
        self.then(
            |_, done| task::spawn(async move { done.complete(Ok(calls.await)) }),
            |opening, result| match result {
                Ok(result) => next(opening, result),
                Err(error) => opening.fail(error),
            },
        );
    }

    pub(super) fn start(self: BoxedOpenOp<T>, pairing: PairingCheck) {
        let (name, options, ids) = (self.name.clone(), Arc::clone(&self.options), self.context.ids.clone());
        let clock = Arc::clone(self.context.cache.clock());
        let read = |stores: Stores| async move {
            let unlisted_below =
                pairing.ensure_paired(&stores, &ids, clock.now(), options.metadata_timeout).await?;
            let (mut record, expected) = match stores.load_record(&name).await? {
                None if !options.create => return Err(LedgerOpenError::NotFound),
                None => (LedgerRecord::default(), Expected::Absent),
                Some((record, version)) => (record, Expected::Version(version)),
            };
            record.unlisted_below = record.unlisted_below.max(unlisted_below);
            if !record.is_deleted {
                stores.restore_sizes(&mut record).await;
            } else if options.create {
                stores.finish_deletion(&name, &record).await?;
            }
            Ok((record, expected))
        };
        self.then_async(read, Self::on_record_loaded);
    }

    fn on_record_loaded(mut self: BoxedOpenOp<T>, (record, expected): (LedgerRecord, Expected)) {
        self.record = record;
        if self.record.is_deleted && !self.options.create {
            return self.fail(LedgerOpenError::NotFound);
        }
        if self.record.is_deleted {
            return self.delete_stale_cursors(expected);
        }
        let above = self.record.epoch;
        self.acquire_epoch(above, expected);
    }

    /// It was not deleted to the end: that is done now, and there is a new one.
    pub(super) fn recreate(mut self: BoxedOpenOp<T>, expected: Expected) {
        let LedgerRecord { id, epoch, revision: change, unlisted_below, .. } = self.record;
        self.page_deletions = self.record.ledgers.delete_all_pages(id).collect();
        self.record = LedgerRecord { epoch, revision: change, unlisted_below, ..LedgerRecord::default() };
        self.acquire_epoch(epoch, expected);
    }

    /// Writes the record with an epoch that is greater than this one, and that no owner ever had: it is made of a number that is given once. Were it counted in the
    /// record, epochs would begin again when all is deleted, and an owner of before would take what another one has written since for its own.
    fn acquire_epoch(mut self: BoxedOpenOp<T>, above: u64, expected: Expected) {
        // Nothing may be deleted in an epoch that is not written.
        self.ledgers_to_delete.clear();
        let last = self.record.ledgers.last().map_or(-1, |listed| listed.ledger);
        let above = i64::try_from(above).map_or(i64::MAX, |above| above - 1).max(last);
        let most = self.options.metadata_timeout;
        self.then(
            move |around, done| around.ids.reserve(above, most, done),
            move |mut opening, number| {
                opening.reserved_ledger_id = number;
                opening.record.epoch = number.cast_unsigned() + 1;
                if opening.record.id == 0 {
                    opening.record.id = opening.record.epoch;
                }
                opening.write_record(expected, Self::recover_last_ledger);
            },
        );
    }

    /// Writes the record.
    fn write_record(mut self: BoxedOpenOp<T>, expected: Expected, next: fn(BoxedOpenOp<T>)) {
        self.record.revision += 1;
        let pages = self.record.seal_pages();
        let mut changes = vec![self.record.to_change(&self.name, expected)];
        changes.extend(pages);
        changes.append(&mut self.page_deletions);
        self.then_result(
            |around, done| around.metadata.commit(changes, done),
            move |mut opening, versions: Result<Vec<Option<u64>>, _>| {
                let version = versions.map(|versions| versions.first().copied().flatten());
                match version.and_then(|version| version.ok_or(StoreError::Dropped)) {
                    Ok(version) => {
                        opening.version = version;
                        next(opening);
                    }
                    Err(error) => {
                        let may_be_written = matches!(
                            error,
                            StoreError::Conflict { .. } | StoreError::Failed(_) | StoreError::Dropped
                        );
                        if !may_be_written {
                            let made = opening.created_ledger.take();
                            opening.ledgers_to_delete.extend(made);
                        }
                        opening.fail(LedgerOpenError::from(error));
                    }
                }
            },
        );
    }

    /// Nobody with a smaller epoch changes the list any more: now nobody is to append either.
    fn recover_last_ledger(self: BoxedOpenOp<T>) {
        let open = self.record.ledgers.last().filter(|listed| listed.closed_at == 0);
        let Some(&ListedLedger { ledger, .. }) = open else { return self.find_unlisted() };
        let epoch = self.record.epoch;
        self.then_async(|stores| async move { Ok(stores.recover(ledger, epoch).await) }, Self::on_recovered);
    }

    fn on_recovered(mut self: BoxedOpenOp<T>, recovered: Result<(i64, u64), StoreError>) {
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

    /// The store did not do what only the newest owner may ask for.
    ///
    /// It may know a greater epoch though this is the newest one: after all was deleted a new owner need not have the greatest number of all, and a ledger that was
    /// left over keeps the old epochs. Then this goes on with a greater one still; whoever really is newer has written the record since.
    fn retry_if_fenced(self: BoxedOpenOp<T>, error: StoreError) {
        match error {
            StoreError::Fenced { epoch: newest } if newest > self.record.epoch => {
                let expected = Expected::Version(self.version);
                self.acquire_epoch(newest, expected);
            }
            error => self.fail(LedgerOpenError::from(error)),
        }
    }

    fn find_unlisted(self: BoxedOpenOp<T>) {
        let name = self.name.clone();
        self.then(
            move |around, done| around.log.list(&name, done),
            |mut opening, mut unlisted: Vec<LedgerInfo>| {
                let LedgerRecord { ledgers, garbage, .. } = &mut opening.record;
                unlisted.retain(|info| ledgers.find(info.ledger).is_none());
                *garbage = unlisted
                    .iter()
                    .map(|info| info.ledger)
                    .filter(|ledger| garbage.contains(ledger))
                    .collect();
                if unlisted.len() == garbage.len() {
                    return opening.classify_unlisted(&unlisted);
                }
                // If the record has changed, the others may belong to a later owner, even one with a smaller
                // epoch: the managed ledger can have been deleted and created again.
                let (name, version) = (opening.name.clone(), opening.version);
                opening.then_async(
                    |stores| async move { stores.check_version(&name, version).await },
                    move |opening, ()| opening.classify_unlisted(&unlisted),
                );
            },
        );
    }

    /// Decides which unlisted ledgers are deleted: only recorded garbage, and empty ledgers of fenced owners.
    fn classify_unlisted(mut self: BoxedOpenOp<T>, unlisted: &[LedgerInfo]) {
        let is_garbage = |info: &&LedgerInfo| info.last < 0 || self.record.garbage.contains(&info.ledger);
        let (garbage, kept): (Vec<LedgerInfo>, _) = unlisted.iter().partition(is_garbage);
        for info in &kept {
            if let Err(mismatch) = accept_unlisted(&self.name, info.ledger, self.record.unlisted_below) {
                return self.fail(mismatch.into());
            }
        }
        [self.ledgers_to_delete, self.unlisted] =
            [garbage, kept].map(|infos| infos.iter().map(|info| info.ledger).collect());
        self.record.unlisted_below = self.unlisted.iter().max().map_or(0, |ledger| ledger + 1);
        self.create_next_ledger();
    }

    fn create_next_ledger(self: BoxedOpenOp<T>) {
        if self.record.terminated.is_some() {
            return self.load_cursors();
        }
        let last = self.record.ledgers.iter().map(|listed| listed.ledger);
        let above =
            last.chain(self.ledgers_to_delete.iter().chain(&self.unlisted).copied()).max().unwrap_or(-1);
        if self.reserved_ledger_id > above {
            let number = self.reserved_ledger_id;
            return self.create_ledger(number);
        }
        let most = self.options.metadata_timeout;
        self.then(move |around, done| around.ids.reserve(above, most, done), Self::create_ledger);
    }

    fn create_ledger(self: BoxedOpenOp<T>, ledger: i64) {
        let (name, epoch) = (self.name.clone(), self.record.epoch);
        self.then_result(
            move |around, done| around.log.create(&name, ledger, epoch, done),
            move |mut opening, created| {
                match created {
                    Ok(()) => {
                        opening.created_ledger = Some(ledger);
                        // Not recorded as garbage: if the log is an older copy, the real ledger has entries.
                        let empty = opening.record.ledgers.tail.pop_if(|last| last.entries == 0);
                        opening.discarded_empty_ledger = empty.map(|listed| listed.ledger);
                        opening.ledgers_to_delete.extend(opening.discarded_empty_ledger);
                        // Most have no other for long.
                        opening.record.ledgers.tail.reserve_exact(1);
                        opening.record.ledgers.tail.push(ListedLedger {
                            ledger,
                            entries: 0,
                            bytes: 0,
                            closed_at: 0,
                        });
                    }
                    // It can still be consumed and deleted, which frees space. The first append creates a ledger.
                    Err(StoreError::Full | StoreError::TooManyLedgers)
                        if opening.record.ledgers.last().is_some() => {}
                    Err(error) => return opening.retry_if_fenced(error),
                }
                let expected = Expected::Version(opening.version);
                opening.write_record(expected, Self::load_cursors);
            },
        );
    }
}
