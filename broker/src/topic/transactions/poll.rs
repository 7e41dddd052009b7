//! Polls the records of a topic's transactions, to find timeouts and outcomes that no broker has reported.

use std::time::Duration;

use folio_ledger::Answer;
use folio_sync::atomic::Ordering;

use crate::error::TransactionError;
use crate::topic::TopicState;
use crate::util::StdArc;
use crate::util::retry::schedule;
use crate::util::task::spawn;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl TopicState {
    /// Starts checking the participants that are due, and returns a future for the end of each check.
    fn poll(this: &StdArc<Self>) -> Vec<Answer<(), TransactionError>> {
        let check = |id| {
            let topic = StdArc::clone(this);
            spawn(async move {
                match Self::resolve_from_record(&topic, id).await {
                    Ok(()) | Err(TransactionError::Open(_)) => {}
                    Err(_) if topic.is_closing() => {}
                    Err(error) => {
                        tracing::warn!(topic = topic.ledger.name(), id, %error, "cannot resolve a transaction");
                    }
                }

                topic.transactions().participants.end_poll(id);
                Ok(())
            })
        };

        let due = this.transactions().participants.start_poll();
        due.into_iter().map(check).collect()
    }

    /// Sets the timer for the next poll, unless it is already set.
    pub(super) fn schedule_poll(this: &StdArc<Self>) {
        let transactions = this.transactions();

        // AcqRel: the timer clears the flag before it looks for participants, so either the timer finds the
        // caller's new participant, or the caller sets the next timer.
        if transactions.is_poll_scheduled.swap(true, Ordering::AcqRel) {
            return;
        }

        let topic = StdArc::downgrade(this);
        let timer = schedule(&*this.context.timers, POLL_INTERVAL, move || {
            let Some(topic) = topic.upgrade() else { return };
            // AcqRel: pairs with the swap above.
            topic.transactions().is_poll_scheduled.swap(false, Ordering::AcqRel);

            let is_open = !topic.is_closing() && topic.ledger_close_reason().is_none();
            if is_open && !topic.transactions().participants.is_empty() {
                Self::schedule_poll(&topic);
                drop(Self::poll(&topic));
            }
        });

        if timer.is_none() {
            // Release: maintenance, or the next transaction, tries again.
            transactions.is_poll_scheduled.store(false, Ordering::Release);
        }
    }

    /// Resolves the stored transactions that have ended while the topic was closed. Part of opening the topic.
    pub(in crate::topic) async fn resume_transactions(this: &StdArc<Self>) {
        if this.features.transactions().is_none() {
            return;
        }

        for checked in Self::poll(this) {
            let _logged = checked.await;
        }
        Self::maintain_transactions(this);
    }

    /// Maintains the stored state, and makes sure that any participants are being polled.
    pub(in crate::topic) fn maintain_transactions(this: &StdArc<Self>) {
        let Some(transactions) = this.features.transactions() else { return };
        transactions.maintain();

        if !transactions.participants.is_empty() {
            Self::schedule_poll(this);
        }
    }
}
