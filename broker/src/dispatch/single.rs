//! One consumer that gets all messages.

use folio_ledger::Wait;
use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_turn::{Demand, Next, Turn};

use super::members::Member;
use super::outlet::Outlet;
use super::reads::{Outcome, Reads};
use super::{BACK, Dispatch, MEMBERS, RESULT, SWITCH};
use crate::consumer::Message;
use crate::options::{Kind, SubscriptionOptions};
use crate::util::retry::later;

/// Who gets all messages, if anybody does.
#[derive(Default)]
pub(super) struct Single {
    outlet: Option<Outlet>,
    /// Somebody takes over when a timer says so.
    is_switching: bool,
    /// Somebody got messages, who may acknowledge them yet.
    had_consumer: bool,
}

impl Single {
    /// Looks who is to get messages.
    fn choose(&mut self, reads: &mut Reads, may_switch: bool) {
        let members = reads.shared.members.lock();
        let (options, all, chosen) =
            (members.options, members.all.clone(), members.chosen(&reads.shared.topic));
        drop(members);
        let is_chosen = |member: &Arc<Member>| chosen.as_ref().is_some_and(|one| Arc::ptr_eq(one, member));
        let stays = match &self.outlet {
            Some(outlet) => is_chosen(&outlet.member),
            None => chosen.is_none(),
        };
        if !stays {
            self.part(reads);
            let takes_over = matches!(options.kind, Kind::Failover) && self.had_consumer;
            let waits = takes_over && !options.takeover_delay.is_zero();
            if waits && !may_switch && chosen.is_some() {
                self.is_switching = self.is_switching || switch_later(reads, &options);
            }
            if self.is_switching {
                return;
            }
            self.had_consumer |= chosen.is_some();
            reads.set_options(options);
            self.outlet = chosen.as_ref().map(|member| Outlet::new(Arc::clone(member)));
            self.go_back(reads);
        }
        for member in &all {
            member.tell_active(is_chosen(member));
        }
    }

    /// Nobody gets anything any more; who stays has the permits back that it has not used.
    pub(super) fn part(&mut self, reads: &mut Reads) {
        if let Some(outlet) = self.outlet.take() {
            outlet.member.grant(outlet.permits);
        }
        reads.disown();
        // Whoever comes next reads at once.
        reads.forget_retry();
    }

    fn go_back(&mut self, reads: &mut Reads) {
        if let Some(outlet) = &mut self.outlet {
            outlet.epoch = outlet.member.epoch.load(Ordering::Relaxed);
        }
        reads.go_back();
    }

    /// Gives the messages of a read to the consumer.
    fn hand_out(&mut self, reads: &Reads, messages: &mut Vec<Message>) {
        if let (Some(outlet), false) = (&mut self.outlet, messages.is_empty()) {
            outlet.take_permits();
            let used = messages.iter().map(|message| reads.shared.permits_for(message)).sum();
            outlet.permits -= used;
            reads.shared.counts.delivered.add(outlet.deliver(messages, used, &[]));
        }
    }

    /// How many entries to read next.
    fn wanted(&self, reads: &Reads) -> usize {
        let outlet = self.outlet.as_ref().filter(|outlet| outlet.is_ready());
        outlet.map_or(0, |outlet| reads.batch().min(outlet.entries_for(outlet.permits)))
    }

    pub(super) fn step(&mut self, reads: &mut Reads, turn: &Turn<Dispatch>, demand: Demand) -> Next {
        let is_time = demand.contains(SWITCH);
        if is_time {
            self.is_switching = false;
        }
        if is_time || demand.contains(MEMBERS) {
            self.choose(reads, is_time);
        }
        if demand.contains(BACK) {
            self.go_back(reads);
        }
        if demand.contains(RESULT) {
            match reads.fetch() {
                Outcome::Messages(mut messages) => {
                    self.hand_out(reads, &mut messages);
                    reads.reuse(messages);
                }
                Outcome::Failed(error) => {
                    if let Some(outlet) = &self.outlet {
                        outlet.member.call(|consumer| consumer.read_failed(&error));
                    }
                    // What failed once may fail again at once: the timer is waited for, or another reason to dispatch.
                    return if reads.is_cut_off { Next::Again } else { Next::Idle };
                }
                _ => {}
            }
            return Next::Again;
        }
        if reads.is_reading() {
            return Next::Wait;
        }
        if let Some(outlet) = &mut self.outlet {
            outlet.take_permits();
        }
        // Asked for also without permits: who has all messages is told of the end.
        match reads.wait() {
            Wait::More => match self.wanted(reads) {
                0 => Next::Idle,
                most if reads.read(turn, most) => Next::Again,
                _ => Next::Idle,
            },
            Wait::Waiting => Next::Idle,
            Wait::Closed => {
                // Others are told when they have taken over.
                if let Some(outlet) = &self.outlet
                    && !reads.close_if_gone()
                {
                    outlet.member.tell_end();
                }
                Next::Idle
            }
        }
    }
}

/// Has somebody take over later; false if no timer can be set.
fn switch_later(reads: &Reads, options: &SubscriptionOptions) -> bool {
    let notifier = Arc::clone(&reads.shared.notifier);
    later(&*reads.shared.timers, options.takeover_delay, move || notifier.tell(SWITCH)).is_some()
}
