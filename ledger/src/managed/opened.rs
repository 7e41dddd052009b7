//! A managed ledger that is open, put together from what its [opening](super::open) has found and written.

use folio_cache::ActiveCursors;
use folio_completer::InlineCompleter;
use folio_sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering};
use folio_sync::{Arc, Mutex, OnceLock};

use super::core::{Ask, Asks, Core, Cursors};
use super::counts::Counts;
use super::ledger::ManagedLedger;
use super::line::Desk;
use super::list::Listed;
use super::load::Durable;
use super::open::{Opening, Step, Surroundings};
use super::options::LedgerOptions;
use super::owner::{Owner, Retries, delete_ledger};
use super::record::Record;
use super::segment::{Segment, Segments};
use super::state::LedgerState;
use crate::adds::Adds;
use crate::append::{Refuse, Stop};

impl<T: Send + 'static> Opening<T> {
    /// The ledgers of the list. Their offsets begin with the first entry that there is.
    pub(super) fn segments(&self) -> Segments {
        let mut base = 0;
        let segments = self.record.ledgers.iter().map(|listed| {
            let first = base;
            base += listed.entries;
            Arc::new(match listed.closed_at {
                0 => Segment::open(listed.ledger, first),
                at => Segment::closed(listed.ledger, first, listed.entries, listed.bytes, at),
            })
        });
        Segments::new(segments)
    }

    /// All is written.
    pub(super) fn finish(self: Step<T>, segments: Segments, durable: Durable) {
        // One that has had its time leaves what it has made to the next.
        let Some((registered, done)) = self.asker.take() else { return };
        let Self { around, name, options, sink, record, version, left_over, unlisted, made, .. } = *self;
        let epoch = record.epoch;
        let core = Arc::new(build(around, name, &options, &record, (segments, durable)));
        core.counts.created_ledgers.add(made.is_some().into());
        core.counts.unlisted_ledgers.set(unlisted.len() as u64);
        let left_out = core.cursors.lock().durable.values().map(|marks| marks.left_out()).sum();
        core.counts.left_out_entries.add(left_out);
        let stop = Stop::new(options.stop_after_failure);
        let refuse = Refuse { sink: Arc::clone(&sink), clock: Arc::clone(&core.clock), stop: stop.clone() };
        let (handover, max_queued) = (options.handover, options.max_queued);
        let worker = Arc::clone(&core.worker);
        let owner = Owner::new(
            Arc::clone(&core),
            (sink, stop),
            registered.factory(),
            options,
            (record, version),
            unlisted,
        );
        // The statistics are correct as soon as the caller has the ledger.
        owner.count_ledgers();
        let desk = Desk::new(owner, Arc::clone(&worker), max_queued);
        let asked = desk.clone();
        let adds = Adds::new(handover, max_queued, Arc::clone(&worker), desk, refuse);
        for ledger in left_over {
            delete_ledger(&core, epoch, ledger);
        }
        let is_to_trim = Arc::new(AtomicBool::new(false));
        let asks = move |ask| match ask {
            // However many ask, the owner looks once. AcqRel: what they let go is seen by who takes the wish.
            Ask::Trim if is_to_trim.swap(true, Ordering::AcqRel) => {}
            Ask::Trim => {
                let is_to_trim = Arc::clone(&is_to_trim);
                asked.post(&*worker, move |owner, turn| {
                    is_to_trim.swap(false, Ordering::AcqRel);
                    owner.trim(turn);
                });
            }
            Ask::Reclaim => asked.post(&*worker, Owner::reclaim),
            Ask::Save(marks) => asked.post(&*worker, move |owner, turn| owner.save(turn, marks)),
        };
        *core.asks.lock() = Some(folio_sync::arc_dyn!(asks => Asks));
        done.tell(Ok(ManagedLedger::new(adds, core, registered)));
    }
}

/// What the parts of an opened ledger share.
fn build(
    around: Surroundings,
    name: String,
    options: &LedgerOptions,
    record: &Record,
    (segments, durable): (Segments, Durable),
) -> Core {
    let Surroundings { log, metadata, cache, timers, worker, .. } = around;
    let mut completer = InlineCompleter::builder(options.completion, Arc::clone(&worker));
    if let Some(overflow) = &options.overflow {
        completer = completer.overflow(Arc::clone(overflow));
    }
    let clock = Arc::clone(cache.clock());
    let active = ActiveCursors::new(cache.options().ttl.saturating_mul(2), Arc::clone(&clock));
    let confirmed = record.ledgers.iter().map(|listed| listed.entries).sum();
    let state = match record.ledgers.last() {
        _ if record.terminated.is_some() => LedgerState::Terminated,
        Some(Listed { closed_at: 0, .. }) => LedgerState::Opened,
        _ => LedgerState::ClosedLedger,
    };
    let core = Core {
        name: name.into(),
        epoch: record.epoch,
        log,
        metadata,
        cache,
        entries: OnceLock::new(),
        active,
        clock,
        timers,
        worker,
        completer: completer.build(),
        read_timeout: options.read_timeout,
        cursor_interval: options.cursor_interval,
        confirmed: AtomicI64::new(confirmed),
        trim_at: AtomicI64::new(i64::MAX),
        state: AtomicU8::new(state as u8),
        counts: Counts::default(),
        segments: Mutex::new(segments),
        properties: Mutex::new(Arc::new(record.properties.clone())),
        cursors: Mutex::new(Cursors::of(durable)),
        asks: Mutex::new(None),
        retries: Retries::default(),
    };
    if cfg!(any(loom, shuttle)) {
        // A checker does not see that one waits for another to make it.
        core.entries();
    }
    core
}
