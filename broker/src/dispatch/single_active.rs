//! Dispatches the entries of Exclusive and Failover subscriptions.

use folio_ledger::{Position, Wait};
use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_sync::unwind::drop_all;
use folio_turn::{Demand, Next, Turn};

use super::batches::Outgoing;
use super::flow::ConsumerFlow;
use super::reader::{ReadOutcome, Reader};
use super::snapshot::{CompactedEntries, CompactedSource};
use super::{ConsumerState, Dispatcher, FAILOVER, MEMBERSHIP, POLICIES, READ_DONE, REDELIVER};
use crate::consumer::Message;
use crate::options::{SubscriptionOptions, SubscriptionType};
use crate::util::retry::schedule;

/// Delivers all of a cursor's entries to one active consumer.
#[derive(Default)]
pub(super) struct SingleActiveDispatcher {
    active: Option<ConsumerFlow>,
    /// Whether the takeover timer is set. No consumer is active until it fires.
    is_failover_pending: bool,
    /// Whether a consumer has been active before, whose acknowledgements may still arrive.
    had_consumer: bool,
}

impl SingleActiveDispatcher {
    /// Selects the active consumer and notifies each consumer of its status.
    ///
    /// In a Failover subscription, a change waits for the takeover delay unless `delay_elapsed` is set.
    fn select_active(&mut self, reader: &mut Reader, delay_elapsed: bool) {
        let membership = reader.state.membership.lock();
        let (options, consumers, selected) = (
            membership.options,
            membership.consumers.clone(),
            membership.active_consumer(&reader.state.topic, reader.state.settings.selection),
        );
        drop(membership);
        let is_selected = |consumer: &Arc<ConsumerState>| {
            selected.as_ref().is_some_and(|active| Arc::ptr_eq(active, consumer))
        };
        let is_unchanged = match &self.active {
            Some(flow) => is_selected(&flow.consumer),
            None => selected.is_none(),
        };
        if !is_unchanged {
            self.deactivate(reader);
            let is_takeover = matches!(options.kind, SubscriptionType::Failover) && self.had_consumer;
            let needs_delay = is_takeover && !options.takeover_delay.is_zero();
            if needs_delay && !delay_elapsed && selected.is_some() {
                self.is_failover_pending = self.is_failover_pending || schedule_failover(reader, &options);
            }
            if self.is_failover_pending {
                let now = reader.state.clock.now();
                reader.state.stall_notes().failover_since.get_or_insert(now);
                return;
            }
            self.had_consumer |= selected.is_some();
            reader.set_options(options);
            self.active = selected.as_ref().map(|consumer| ConsumerFlow::new(Arc::clone(consumer)));
            let compacted = selected.as_ref().filter(|consumer| consumer.is_compacted);
            reader.compacted = compacted.map(|consumer| Box::new(CompactedSource::new(consumer)));
            self.rewind(reader);
        }
        for consumer in &consumers {
            consumer.notify_active(is_selected(consumer));
        }
    }

    /// Stops delivery to the active consumer and gives its unused permits back to it.
    pub(super) fn deactivate(&mut self, reader: &mut Reader) {
        if let Some(flow) = self.active.take() {
            flow.consumer.grant(flow.permits);
        }
        reader.state.note_restart();
        reader.mark_stale();
        reader.compacted = None;
        // The next active consumer does not wait for the backoff.
        reader.cancel_retry();
    }

    fn rewind(&mut self, reader: &mut Reader) {
        if let Some(flow) = &mut self.active {
            flow.epoch = flow.consumer.epoch.load(Ordering::Relaxed);
        }
        reader.rewind();
    }

    /// Delivers the entries of a read of the log.
    fn deliver_from_log(&mut self, reader: &mut Reader, messages: &mut Vec<Message>) {
        let mut end = messages.last().map(|last| last.position.next());
        let mut summary = reader.state.remove_markers_and_count(messages);

        if summary.has_delivery_time
            && self.active.as_ref().is_some_and(|flow| flow.consumer.waits_in_order())
            && let Some(index) = reader.wait_for_first_delayed(messages.iter().map(|entry| &entry.payload))
        {
            let delayed = messages[index].position;
            reader.state.cursor.seek(delayed);
            end = Some(delayed);
            drop_all(messages.drain(index..));
            summary = reader.state.remove_markers_and_count(messages);
        }

        if let Some((source, end)) = reader.compacted.as_mut().zip(end) {
            source.accept_log(&reader.state, messages, end);
        }
        self.deliver(reader, messages, summary.permits, Vec::new());
    }

    /// Delivers `messages` to the active consumer, and charges it `used` permits.
    fn deliver(
        &mut self,
        reader: &mut Reader,
        messages: &mut Vec<Message>,
        used: i64,
        ack_sets: Vec<Vec<u64>>,
    ) {
        if let (Some(flow), false) = (&mut self.active, messages.is_empty()) {
            flow.take_permits();
            flow.permits -= used;
            let outgoing = Outgoing {
                messages,
                redeliveries: &mut Vec::new(),
                ack_sets,
                permits: used,
                needs_flush: false,
            };
            reader.priority.time_delivery(&reader.state, |now| {
                flow.consumer.note_delivery(now);
                flow.deliver(&reader.state, outgoing);
            });
        }
    }

    /// Returns how many entries to read: 0 unless there is an active consumer that is ready, and no wait.
    fn entries_to_read(&self, reader: &Reader) -> usize {
        let flow = self.active.as_ref().filter(|flow| flow.is_ready() && reader.ordered_wait.is_none());
        flow.map_or(0, |flow| reader.batch_size().min(flow.entries_for(flow.permits)))
    }

    pub(super) fn step(&mut self, reader: &mut Reader, turn: &Turn<Dispatcher>, demand: Demand) -> Next {
        let delay_elapsed = demand.contains(FAILOVER);
        if delay_elapsed {
            self.is_failover_pending = false;
            reader.state.clear_stall_notes(|notes| notes.failover_since = None);
        }
        if delay_elapsed || demand.contains(MEMBERSHIP) {
            self.select_active(reader, delay_elapsed);
        }
        if demand.contains(REDELIVER) {
            self.rewind(reader);
        }
        if demand.contains(POLICIES) {
            let requested = reader.state.membership.lock().options;
            reader.apply_policies(&requested);
        }
        reader.update_ordered_wait(demand);

        if demand.contains(READ_DONE) {
            match reader.take_result(self.active.as_ref().map(|flow| &*flow.consumer)) {
                ReadOutcome::Messages(mut messages) => {
                    self.deliver_from_log(reader, &mut messages);
                    reader.recycle(messages);
                }
                ReadOutcome::Compacted(CompactedEntries { mut messages, ack_sets, permits }) => {
                    self.deliver(reader, &mut messages, permits, ack_sets);
                }
                ReadOutcome::Failed(error) => {
                    if let Some(flow) = &self.active {
                        flow.consumer.call(|consumer| consumer.read_failed(&error));
                    }
                    // An immediate retry would probably fail too, so wait for the retry timer or new demand.
                    return if reader.is_ledger_closed { Next::Again } else { Next::Idle };
                }
                _ => {}
            }
            return Next::Again;
        }
        if reader.is_reading() {
            return Next::Wait;
        }
        if let Some(flow) = &mut self.active {
            flow.take_permits();
        }
        reader.pause_prefetching(self.active.iter());

        let mut last = Position::LATEST;
        if let Some(flow) = &self.active
            && let Some(end) = flow.consumer.reader_end()
        {
            last = end.last();
            if flow.consumer.has_ended_in(flow.epoch) || reader.is_after(last) {
                // A client grants permits once it has finished attaching, and again before its queue is empty.
                if flow.permits > 0 {
                    flow.consumer.notify_end(flow.epoch);
                }
                return Next::Idle;
            }
        }

        // Checked even without permits, so that a caught-up consumer is notified of the end of the topic.
        match reader.wait() {
            Wait::More => match self.entries_to_read(reader) {
                0 => Next::Idle,
                max_entries if reader.read_up_to(turn, max_entries, last) => Next::Again,
                _ => Next::Idle,
            },
            Wait::Waiting => Next::Idle,
            Wait::Closed => {
                // A standby consumer is notified of the end only after it becomes active.
                if let Some(flow) = &self.active
                    && !reader.close_consumers_if_ledger_closed()
                {
                    flow.consumer.notify_end(flow.epoch);
                    // Listed first, so that none has joined after a seek that the check has missed.
                    let consumers = reader.state.membership.lock().consumers.clone();
                    if reader.state.reach_end() {
                        for consumer in &consumers {
                            consumer.notify_finished();
                        }
                    }
                }
                Next::Idle
            }
        }
    }
}

/// Sets the takeover timer. Returns `false` if it cannot be set.
fn schedule_failover(reader: &Reader, options: &SubscriptionOptions) -> bool {
    let notifier = Arc::clone(&reader.state.notifier);
    schedule(&*reader.state.timers, options.takeover_delay, move || notifier.notify(FAILOVER)).is_some()
}
