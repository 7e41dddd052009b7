//! The last step of [opening](super::open): builds the managed ledger from the recovered state.

use folio_cache::ActiveCursors;
use folio_completer::InlineCompleter;
use folio_sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering};
use folio_sync::{Arc, Mutex};

use super::cache_slot::CacheSlot;
use super::core::{CursorRegistry, LedgerCore, RequestHandler, WriterRequest};
use super::counters::Counters;
use super::factory::Registration;
use super::list::ListedLedger;
use super::load_cursors::DurableCursors;
use super::open::{LedgerContext, OpenOp};
use super::options::LedgerOptions;
use super::record::LedgerRecord;
use super::span::{LedgerSpan, LedgerSpans};
use super::state::LedgerState;
use super::submit::Handover;
use super::write_queue::WriterHandle;
use super::writer::{DeletionTracker, LedgerWriter, delete_ledger};
use crate::append::StopFlag;

/// The parts of a [`ManagedLedger`](crate::ManagedLedger) that do not depend on the type of its tokens.
pub(super) struct OpenedLedger {
    pub(super) core: Arc<LedgerCore>,
    pub(super) writer: WriterHandle,
    pub(super) registration: Registration,
    pub(super) stop: StopFlag,
    pub(super) handover: Handover,
    pub(super) max_queued: usize,
}

impl OpenOp {
    /// Returns a span for each listed ledger. The first stored entry has offset 0.
    pub(super) fn build_spans(&self) -> LedgerSpans {
        let mut base = 0;
        let spans = self.record.ledgers.iter().map(|listed| {
            let first = base;
            base += listed.entries;
            Arc::new(match listed.closed_at {
                0 => LedgerSpan::open(listed.ledger, first),
                closed_at => {
                    LedgerSpan::closed(listed.ledger, first, listed.entries, listed.bytes, closed_at)
                }
            })
        });
        LedgerSpans::new(spans)
    }

    /// Builds the managed ledger and passes it to the caller, once all metadata is persisted.
    pub(super) fn finish(self: Box<Self>, spans: LedgerSpans, durable: DurableCursors) {
        // If this open timed out, the next one takes over whatever it created.
        let Some((registration, done)) = self.completion.take() else { return };
        let Self {
            context, name, options, record, version, ledgers_to_delete, unlisted, created_ledger, ..
        } = *self;
        let epoch = record.epoch;
        let core = Arc::new(build_core(context, name, &options, &record, (spans, durable)));

        core.counters.created_ledgers.add(created_ledger.is_some().into());
        core.counters.unlisted_ledgers.set(unlisted.len() as u64);
        let unpersisted_acks =
            core.cursors.lock().durable.values().map(|ack_state| ack_state.unpersisted_acks()).sum();
        core.counters.left_out_entries.add(unpersisted_acks);

        let stop = StopFlag::new(options.stop_after_failure);
        let handover = options.handover;
        let max_queued = options.max_queued;
        let worker = Arc::clone(&core.worker);
        let writer = LedgerWriter::new(
            Arc::clone(&core),
            stop.clone(),
            registration.factory(),
            options,
            (record, version),
            unlisted,
        );
        // The statistics are correct as soon as the caller has the ledger.
        writer.update_gauges_and_trim_at();

        let writer_handle = WriterHandle::new(writer, Arc::clone(&worker), max_queued);
        let request_target = writer_handle.clone();
        for ledger in ledgers_to_delete {
            delete_ledger(&core, epoch, ledger);
        }

        let is_trim_requested = Arc::new(AtomicBool::new(false));
        let handler = move |request| match request {
            // Coalesce trim requests. AcqRel: the writer sees every requester's acknowledgements when it
            // clears the flag.
            WriterRequest::Trim if is_trim_requested.swap(true, Ordering::AcqRel) => {}
            WriterRequest::Trim => {
                let is_trim_requested = Arc::clone(&is_trim_requested);
                request_target.post(&*worker, move |writer, turn| {
                    is_trim_requested.swap(false, Ordering::AcqRel);
                    writer.request_trim(turn);
                });
            }
            WriterRequest::Pause(id) => {
                request_target.post(&*worker, move |writer, turn| writer.start_pause(turn, id));
            }
            WriterRequest::EndPause(id) => {
                request_target.post(&*worker, move |writer, _| writer.end_pause(&id));
            }
            WriterRequest::Reclaim => request_target.post(&*worker, LedgerWriter::reclaim),
            WriterRequest::StoreFull => request_target.post(&*worker, LedgerWriter::free_space),
            WriterRequest::PersistCursor(ack_state) => {
                request_target.post(&*worker, move |writer, turn| writer.persist_cursor(turn, ack_state));
            }
        };
        *core.request_handler.lock() = Some(folio_sync::arc_dyn!(handler => RequestHandler));

        done.complete(Ok(OpenedLedger {
            core,
            writer: writer_handle,
            registration,
            stop,
            handover,
            max_queued,
        }));
    }
}

/// Returns the shared state of a newly opened managed ledger.
fn build_core(
    context: LedgerContext,
    name: String,
    options: &LedgerOptions,
    record: &LedgerRecord,
    (spans, durable): (LedgerSpans, DurableCursors),
) -> LedgerCore {
    let LedgerContext { log, metadata, cache, timers, worker, cursor_budget, .. } = context;
    let mut completer = InlineCompleter::builder(options.completion, Arc::clone(&worker));
    if let Some(overflow) = &options.overflow {
        completer = completer.overflow(Arc::clone(overflow));
    }

    let clock = Arc::clone(cache.clock());
    let active_cursors = ActiveCursors::new(cache.options().ttl.saturating_mul(2), Arc::clone(&clock));
    let confirmed = record.ledgers.iter().map(|listed| listed.entries).sum();
    let state = match record.ledgers.last() {
        _ if record.terminated.is_some() => LedgerState::Terminated,
        Some(ListedLedger { closed_at: 0, .. }) => LedgerState::Opened,
        _ => LedgerState::ClosedLedger,
    };

    let core = LedgerCore {
        name: name.into(),
        id: record.id,
        epoch: record.epoch,
        created_at: record.created_at,
        log,
        metadata,
        cache_manager: cache,
        cache_slot: CacheSlot::default(),
        active_cursors,
        clock,
        timers,
        worker,
        completer: completer.build(),
        read_timeout: options.read_timeout,
        throttles_cursors: !options.cursor_interval.is_zero(),
        cursor_budget,
        confirmed: AtomicI64::new(confirmed),
        trim_at: AtomicI64::new(i64::MAX),
        state: AtomicU8::new(state as u8),
        counters: Counters::default(),
        appends: Mutex::new(None),
        spans: Mutex::new(spans),
        properties: Mutex::new((!record.properties.is_empty()).then(|| Arc::new(record.properties.clone()))),
        cursors: Mutex::new(CursorRegistry::new(durable)),
        request_handler: Mutex::new(None),
        deletions: DeletionTracker::default(),
    };

    if cfg!(any(loom, shuttle)) {
        // Pin the cache now, because model checkers cannot see a thread that blocks on a `OnceLock`.
        core.pinned_entry_cache();
    }
    core
}
