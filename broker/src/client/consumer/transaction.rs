//! Acknowledges received messages in a transaction.

use folio_ledger::detach;

use super::message::ack_set_without;
use super::{Consumer, Received};
use crate::client::transaction::{Shared, Transaction};
use crate::dispatch::Acknowledgement;
use crate::error::Error;
use crate::util::StdArc;

impl Consumer {
    /// Acknowledges `message` if `transaction` is committed. If it is aborted, the message is redelivered.
    ///
    /// This does not wait. The commit fails with [`TransactionConflict`](crate::ErrorKind::TransactionConflict) if the
    /// message is already acknowledged, or if this or another open transaction has acknowledged it.
    ///
    /// # Errors
    /// Fails like [`acknowledge`](Self::acknowledge), and for a reader. The commit then fails too.
    pub fn acknowledge_in(&self, transaction: &Transaction, message: &Received) -> Result<(), Error> {
        self.hold(transaction, message, false).map_err(|error| transaction.shared.fail(error))
    }

    /// Cumulatively [acknowledges](Self::acknowledge_in) all messages up to and including `message`.
    ///
    /// Only one open transaction at a time can do this in a subscription.
    ///
    /// # Errors
    /// Fails like [`acknowledge_in`](Self::acknowledge_in). In a Shared or `Key_Shared` subscription, the commit fails.
    pub fn acknowledge_up_to_in(&self, transaction: &Transaction, message: &Received) -> Result<(), Error> {
        self.hold(transaction, message, true).map_err(|error| transaction.shared.fail(error))
    }

    fn hold(&self, transaction: &Transaction, message: &Received, is_cumulative: bool) -> Result<(), Error> {
        let handle = self.inner.handle_for_ack(message, |redeliveries| {
            if is_cumulative { redeliveries.remove_through(message) } else { redeliveries.remove(message) }
        });
        let handle = handle.map_err(self.error())?;
        handle.holder().map_err(self.error())?;
        let mut ack = Acknowledgement::new(message.position);
        if let Some((index, batch_size)) = message.part {
            let first = if is_cumulative { 0 } else { index };
            ack = ack.batch_indexes(&ack_set_without(first..index + 1, batch_size), batch_size);
        }
        let (acks, shared) = (vec![if is_cumulative { ack.cumulative() } else { ack }], &transaction.shared);
        if !handle.is_shared() {
            let inner = StdArc::downgrade(&self.inner);
            let rewind = move || drop(inner.upgrade().inspect(|inner| inner.redeliver_all()));
            shared.add_ordered(StdArc::as_ptr(&self.inner).addr(), || Box::new(rewind));
        }
        let (broker, name) = (self.inner.broker.clone(), self.inner.topic.clone());
        let operation = Shared::start(shared);
        let id = shared.id;
        detach(async move {
            let held =
                async { broker.existing_topic(&name).await?.acknowledge_in(id, &handle, acks.clone()).await }
                    .await;
            // The abort redelivers only what is held.
            if held.is_err() {
                handle.redeliver_refused(&acks);
            }
            operation.finish(held.err());
        });
        Ok(())
    }
}
