//! Tracks the errors of a producer that no caller has received, so that the broker's close can return one.

use folio_ledger::Promise;
use folio_log::unstable::Failures;
use folio_sync::Arc;

use super::settings::SendError;
use crate::broker::{ActiveSenders, Broker, FailedProducer};
use crate::error::Error;
use crate::publish::Published;
use crate::util::StdArc;

/// Fails the sends and flushes of one producer.
#[derive(Clone)]
pub(super) struct UnreportedErrors {
    failures: Arc<Failures<SendError>>,
    topic: StdArc<str>,
    senders: Arc<ActiveSenders>,
}

impl UnreportedErrors {
    pub(super) fn new(broker: &Broker, topic: &StdArc<str>) -> Self {
        Self { failures: Arc::default(), topic: StdArc::clone(topic), senders: Arc::clone(broker.senders()) }
    }

    pub(super) fn fail_send(&self, promise: &Promise<Published, SendError>, error: SendError) {
        let watched = Watched { failures: Arc::clone(&self.failures), topic: StdArc::clone(&self.topic) };
        self.senders.watch(Arc::as_ptr(&self.failures).addr(), Box::new(watched));
        promise.fail(error, &self.failures, None);
    }

    /// Fails a send that was never queued. The close does not answer for one that has started after it.
    pub(super) fn fail_rejected_send(&self, promise: &Promise<Published, SendError>, error: SendError) {
        if self.senders.is_closed() {
            promise.offer(Err(error));
        } else {
            self.fail_send(promise, error);
        }
    }

    /// Fails a flush. Once its future has returned `error`, the sends that have failed so far count as reported.
    pub(super) fn fail_flush(&self, promise: &Promise<(), SendError>, error: SendError) {
        let receipt = Failures::unreported(&self.failures).map(|(_, receipt)| receipt);
        promise.fail_with_receipt(error, receipt);
    }
}

/// What the broker keeps of a producer with failed sends.
struct Watched {
    failures: Arc<Failures<SendError>>,
    topic: StdArc<str>,
}

impl FailedProducer for Watched {
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.failures) > 1
    }

    fn unreported_error(&self) -> Option<Error> {
        Failures::unreported(&self.failures).map(|(error, _)| Error::of_topic(&self.topic)(error))
    }
}
