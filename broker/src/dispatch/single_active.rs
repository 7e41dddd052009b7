//! Dispatches the entries of Exclusive and Failover subscriptions.

use folio_ledger::Wait;
use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_turn::{Demand, Next, Turn};

use super::flow::ConsumerFlow;
use super::reader::{ReadOutcome, Reader};
use super::{ConsumerState, Dispatcher, FAILOVER, MEMBERSHIP, READ_DONE, REDELIVER};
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
    fn select_active(&mut self, reads: &mut Reader, may_switch: bool) {
        let members = reads.state.membership.lock();
        let (options, all, chosen) =
            (members.options, members.consumers.clone(), members.active_consumer(&reads.state.topic));
        drop(members);
        let is_chosen =
            |member: &Arc<ConsumerState>| chosen.as_ref().is_some_and(|one| Arc::ptr_eq(one, member));
        let stays = match &self.active {
            Some(outlet) => is_chosen(&outlet.consumer),
            None => chosen.is_none(),
        };
        if !stays {
            self.deactivate(reads);
            let takes_over = matches!(options.kind, SubscriptionType::Failover) && self.had_consumer;
            let waits = takes_over && !options.takeover_delay.is_zero();
            if waits && !may_switch && chosen.is_some() {
                self.is_failover_pending = self.is_failover_pending || schedule_failover(reads, &options);
            }
            if self.is_failover_pending {
                return;
            }
            self.had_consumer |= chosen.is_some();
            reads.set_options(options);
            self.active = chosen.as_ref().map(|member| ConsumerFlow::new(Arc::clone(member)));
            self.rewind(reads);
        }
        for member in &all {
            member.notify_active(is_chosen(member));
        }
    }

    /// Stops delivery to the active consumer and gives its unused permits back to it.
    pub(super) fn deactivate(&mut self, reads: &mut Reader) {
        if let Some(outlet) = self.active.take() {
            outlet.consumer.grant(outlet.permits);
        }
        reads.mark_stale();
        // The next active consumer does not wait for the backoff.
        reads.cancel_retry();
    }

    fn rewind(&mut self, reads: &mut Reader) {
        if let Some(outlet) = &mut self.active {
            outlet.epoch = outlet.consumer.epoch.load(Ordering::Relaxed);
        }
        reads.rewind();
    }

    /// Delivers the entries of a read to the active consumer and charges its permits.
    fn deliver(&mut self, reads: &Reader, messages: &mut Vec<Message>) {
        if let (Some(outlet), false) = (&mut self.active, messages.is_empty()) {
            outlet.take_permits();
            let used = messages.iter().map(|message| reads.state.permits_for(message)).sum();
            outlet.permits -= used;
            reads.state.counters.delivered.add(outlet.deliver(messages, used, &[]));
        }
    }

    /// Returns how many entries to read: 0 unless there is an active consumer that is ready.
    fn entries_to_read(&self, reads: &Reader) -> usize {
        let outlet = self.active.as_ref().filter(|outlet| outlet.is_ready());
        outlet.map_or(0, |outlet| reads.batch_size().min(outlet.entries_for(outlet.permits)))
    }

    pub(super) fn step(&mut self, reads: &mut Reader, turn: &Turn<Dispatcher>, demand: Demand) -> Next {
        let is_time = demand.contains(FAILOVER);
        if is_time {
            self.is_failover_pending = false;
        }
        if is_time || demand.contains(MEMBERSHIP) {
            self.select_active(reads, is_time);
        }
        if demand.contains(REDELIVER) {
            self.rewind(reads);
        }
        if demand.contains(READ_DONE) {
            match reads.take_result() {
                ReadOutcome::Messages(mut messages) => {
                    self.deliver(reads, &mut messages);
                    reads.recycle(messages);
                }
                ReadOutcome::Failed(error) => {
                    if let Some(outlet) = &self.active {
                        outlet.consumer.call(|consumer| consumer.read_failed(&error));
                    }
                    // An immediate retry would probably fail too, so wait for the retry timer or new demand.
                    return if reads.is_ledger_closed { Next::Again } else { Next::Idle };
                }
                _ => {}
            }
            return Next::Again;
        }
        if reads.is_reading() {
            return Next::Wait;
        }
        if let Some(outlet) = &mut self.active {
            outlet.take_permits();
        }
        // Checked even without permits, so that a caught-up consumer is notified of the end of the topic.
        match reads.wait() {
            Wait::More => match self.entries_to_read(reads) {
                0 => Next::Idle,
                most if reads.read(turn, most) => Next::Again,
                _ => Next::Idle,
            },
            Wait::Waiting => Next::Idle,
            Wait::Closed => {
                // A standby consumer is notified of the end only after it becomes active.
                if let Some(outlet) = &self.active
                    && !reads.close_consumers_if_ledger_closed()
                {
                    outlet.consumer.notify_end();
                }
                Next::Idle
            }
        }
    }
}

/// Sets the takeover timer. Returns `false` if it cannot be set.
fn schedule_failover(reads: &Reader, options: &SubscriptionOptions) -> bool {
    let notifier = Arc::clone(&reads.state.notifier);
    schedule(&*reads.state.timers, options.takeover_delay, move || notifier.notify(FAILOVER)).is_some()
}
