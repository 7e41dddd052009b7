//! Closing the broker.

use folio_ledger::{Answer, Done, LedgerError, ask};

use super::Broker;
use crate::error::Error;

impl Broker {
    /// Stores the queued messages and the acknowledgements, then closes the store and stops the threads.
    ///
    /// Once this completes, the directory can be opened again, even if clones of the broker, producers or
    /// consumers still exist. Their operations fail, and consumer streams end. Publish rates do not apply
    /// to the queued messages.
    ///
    /// New requests for topics fail at once. Messages already sent through a
    /// [client producer](crate::client::Producer) are published first, even if that producer has been dropped. If they
    /// cannot be stored, closing waits until its [retry timeout](crate::client::ProducerSettings::patience) fails them.
    ///
    /// A broker from [`new`](Self::new) owns no store and no threads. Drop it afterwards, and then join its pool.
    ///
    /// A broker that is dropped instead stops in the background. If the process exits first, the messages
    /// that were acknowledged in the last second are redelivered.
    ///
    /// # Errors
    /// Fails if queued messages could not be stored, for example because a backlog quota holds their
    /// producer, or if a topic's state could not be stored. Also returns the error of a send that its receipt has not
    /// returned, unless it was [cleared](crate::client::Producer::clear_failed_sends). The broker is closed anyway.
    ///
    /// # Cancel safety
    /// Closing continues if the future is dropped. Call this again to wait.
    pub fn close(&self) -> Answer<(), Error> {
        // Otherwise storing the queued messages could take arbitrarily long.
        let topics = self.0.registry.lock().open();
        for topic in topics {
            topic.0.publisher.limiters.lift_rates();
        }

        let broker = self.clone();
        ask(|done| {
            self.shut_down(Done::new(move |closed: Result<(), LedgerError>| {
                let failure = closed.err().map(Error::from).or_else(|| broker.0.senders.failure());
                drop(broker);
                done.complete(failure.map_or(Ok(()), Err));
            }));
        })
    }
}
