//! The numbers of ledgers: each is given once, whoever writes to the same stores.

use std::time::Duration;

use bytes::Bytes;
use folio_sync::timers::{TimerId, Timers};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Job, Mutex};

use crate::storage::{Change, Done, Expected, MetadataStore, StoreError, Versioned};

/// Under which the first number is kept that nobody has.
pub(crate) const NEXT_LEDGER_KEY: &str = "next-ledger";
/// What is said of a value there that cannot be read.
const INVALID_NEXT_ID: &str = "the number of the next ledger is none";
/// No ledger has a greater number: what says so is damaged. Were one given behind it, soon there would be none left for anybody.
const MAX_LEDGER_ID: i64 = i64::MAX / 2;
/// How many numbers are taken at a time; what is left of them when the process ends is nobody's.
const BLOCK_SIZE: i64 = 1_000;
/// How often they are tried for, when others take some, too.
const MAX_ATTEMPTS: u32 = 16;

/// Numbers for new ledgers, of a metadata store.
///
/// One question fills a block for all that wait. Whoever has waited for long with the same one asks another, once, so that an answer that is lost fails nobody.
#[derive(Clone)]
pub(crate) struct LedgerIdAllocator {
    metadata: Arc<dyn MetadataStore>,
    timers: Arc<dyn Timers>,
    block: Arc<Mutex<IdBlock>>,
}

#[derive(Default)]
struct IdBlock {
    /// The next number, and the one after the last.
    range: (i64, i64),
    /// No block starts below this number.
    floor: i64,
    /// Whether a block is being asked for.
    is_refilling: bool,
    /// The number of the last question.
    request_id: u64,
    /// Who waits for a number, greater than this one, and for how long.
    waiters: Vec<(i64, Duration, Done<i64>)>,
}

/// The timer of one who waits.
enum RetryTimer {
    /// It is not set yet.
    Unset,
    Armed(TimerId),
    /// It is not needed any more.
    Cancelled,
}

impl IdBlock {
    fn take(&mut self, above: i64) -> Option<i64> {
        let number = self.range.0.max(above + 1);
        if number >= self.range.1 {
            return None;
        }
        self.range.0 = number + 1;
        Some(number)
    }

    /// The number of a new question.
    fn begin_refill(&mut self) -> u64 {
        self.is_refilling = true;
        self.request_id += 1;
        self.request_id
    }
}

impl LedgerIdAllocator {
    pub(crate) fn new(metadata: Arc<dyn MetadataStore>, timers: Arc<dyn Timers>) -> Self {
        Self { metadata, timers, block: Arc::new(Mutex::new(IdBlock::default())) }
    }

    /// Skips the numbers below `floor`. Must be called before the first [`reserve`](Self::reserve).
    pub(crate) fn start_at(&self, floor: i64) {
        self.block.lock().floor = floor.min(MAX_LEDGER_ID);
    }

    /// A number that no ledger has, greater than this one. If the store takes longer than `most` it is asked once more.
    pub(crate) fn reserve(&self, above: i64, most: Duration, done: Done<i64>) {
        if above > MAX_LEDGER_ID {
            return done
                .complete(Err(StoreError::Invalid("there is no number for a ledger behind the last one")));
        }
        let mut block = self.block.lock();
        if let Some(number) = block.take(above) {
            drop(block);
            return done.complete(Ok(number));
        }
        let patience = Arc::new(Mutex::new(RetryTimer::Unset));
        let (ends, timers) = (Arc::clone(&patience), Arc::clone(&self.timers));
        let done = Done::new(move |number| {
            let before = std::mem::replace(&mut *ends.lock(), RetryTimer::Cancelled);
            if let RetryTimer::Armed(alarm) = before {
                let _unrun = timers.cancel(alarm);
            }
            done.complete(number);
        });
        block.waiters.push((above, most, done));
        let asks = !block.is_refilling;
        let question = if asks { block.begin_refill() } else { block.request_id };
        drop(block);
        let ids = self.clone();
        if let Ok(alarm) = self.timers.once(most, Job::new(move || ids.retry_refill(question))) {
            let mut patience = patience.lock();
            if matches!(*patience, RetryTimer::Cancelled) {
                drop(patience);
                let _unrun = self.timers.cancel(alarm);
            } else {
                *patience = RetryTimer::Armed(alarm);
            }
        }
        if asks {
            self.refill(question, 1);
        }
    }

    /// Asks another question if this is still the last one. Should its answer come after all, it is another block.
    fn retry_refill(&self, question: u64) {
        let mut block = self.block.lock();
        if block.is_refilling && block.request_id == question {
            let question = block.begin_refill();
            drop(block);
            self.refill(question, 1);
        }
    }

    fn refill(&self, question: u64, tries: u32) {
        let ids = self.clone();
        let found = Done::new(move |found: Result<Option<Versioned>, StoreError>| {
            let (expected, next) = match found {
                Ok(None) => (Expected::Absent, 0),
                Ok(Some(kept)) => match <[u8; 8]>::try_from(&kept.value[..]).map(i64::from_le_bytes) {
                    Ok(next) if (0..i64::MAX - BLOCK_SIZE).contains(&next) => {
                        (Expected::Version(kept.version), next)
                    }
                    _ => return ids.finish_refill(question, &Err(StoreError::Invalid(INVALID_NEXT_ID))),
                },
                Err(error) => return ids.finish_refill(question, &Err(error)),
            };
            ids.commit_block(expected, next, (question, tries));
        });
        contained(|| self.metadata.get(NEXT_LEDGER_KEY, found));
    }

    fn commit_block(&self, expected: Expected, next: i64, (question, tries): (u64, u32)) {
        let ids = self.clone();
        let block = self.block.lock();
        let above = block.waiters.iter().map(|(above, ..)| *above).max().unwrap_or(-1);
        let first = next.max(above + 1).max(block.floor);
        drop(block);
        let end = first + BLOCK_SIZE;
        let value = Some(Bytes::copy_from_slice(&end.to_le_bytes()));
        let written = Done::new(move |written: Result<Vec<_>, StoreError>| match written {
            Ok(_) => ids.finish_refill(question, &Ok((first, end))),
            // Another factory was faster.
            Err(StoreError::Conflict { .. }) if tries < MAX_ATTEMPTS => ids.refill(question, tries + 1),
            Err(error) => ids.finish_refill(question, &Err(error)),
        });
        let change = Change { key: NEXT_LEDGER_KEY.to_owned(), expected, value };
        contained(|| self.metadata.commit(vec![change], written));
    }

    /// There is another block, or none: those that wait are told. Whoever finds nothing left asks again.
    fn finish_refill(&self, question: u64, result: &Result<(i64, i64), StoreError>) {
        let mut block = self.block.lock();
        if result.is_err() && question != block.request_id {
            // Another one has been asked since.
            return;
        }
        block.is_refilling = false;
        let waiting = std::mem::take(&mut block.waiters);
        if let Ok(numbers) = result {
            block.range = *numbers;
        }
        drop(block);
        for (above, most, done) in waiting {
            match result {
                Ok(_) => self.reserve(above, most, done),
                Err(error) => done.complete(Err(error.clone())),
            }
        }
    }
}
