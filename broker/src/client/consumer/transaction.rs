//! Acknowledges received messages in a transaction.

use folio_ledger::detach;

use super::message::ack_set_without;
use super::{Consumer, Received};
use crate::client::transaction::{Shared, Transaction};
use crate::dispatch::Acknowledgement;
use crate::error::{Error, TransactionError};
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
    /// Only one open transaction at a time can do this in a subscription. Each of its calls must name a later message
    /// than the previous one, or the commit can fail with a conflict.
    ///
    /// # Errors
    /// Fails like [`acknowledge_in`](Self::acknowledge_in). In a Shared or `Key_Shared` subscription, the commit fails.
    pub fn acknowledge_up_to_in(&self, transaction: &Transaction, message: &Received) -> Result<(), Error> {
        self.hold(transaction, message, true).map_err(|error| transaction.shared.fail(error))
    }

    /// Starts making `transaction` hold `message`. The commit reports any failure after this call.
    fn hold(&self, transaction: &Transaction, message: &Received, is_cumulative: bool) -> Result<(), Error> {
        // A reader acknowledges each message as it returns it.
        if self.inner.config.is_reader {
            return Err(self.error()(TransactionError::Unsupported("to a reader")));
        }

        let handle = self.inner.handle_for_ack(message, |redeliveries| {
            if is_cumulative { redeliveries.remove_through(message) } else { redeliveries.remove(message) }
        });
        let handle = handle.map_err(self.error())?;

        let acks = vec![acknowledgement(message, is_cumulative)];
        let shared = &transaction.shared;
        if !handle.is_shared() {
            let inner = StdArc::downgrade(&self.inner);
            let rewind = move || {
                if let Some(inner) = inner.upgrade() {
                    inner.redeliver_all();
                }
            };
            shared.add_ordered(StdArc::as_ptr(&self.inner).addr(), || Box::new(rewind));
        }

        let broker = self.inner.broker.clone();
        let name = self.inner.topic.clone();
        let operation = Shared::start(shared);
        let id = shared.id;
        let prefix = handle.held_prefix(id);
        detach(async move {
            let request = async {
                let topic = broker.existing_topic(&name).await?;
                topic.acknowledge_after(id, &handle, acks.clone(), prefix).await
            };
            let held = request.await;

            // An abort redelivers only the messages that the transaction holds.
            if held.is_err() {
                handle.redeliver_refused(&acks);
            }
            operation.finish(held.err());
        });
        Ok(())
    }
}

/// Returns the acknowledgement of `message`, and of all earlier messages if it `is_cumulative`.
fn acknowledgement(message: &Received, is_cumulative: bool) -> Acknowledgement {
    let mut ack = Acknowledgement::new(message.position);
    if let Some((index, batch_size)) = message.part {
        let first = if is_cumulative { 0 } else { index };
        ack = ack.batch_indexes(&ack_set_without(first..index + 1, batch_size), batch_size);
    }

    if is_cumulative { ack.cumulative() } else { ack }
}
