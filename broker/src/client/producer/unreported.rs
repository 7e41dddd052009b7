//! Tracks the errors of a producer that no caller has received, for its flushes and the broker's close.

use folio_ledger::Promise;
use folio_log::unstable::{Effect, Epoch, Failures};
use folio_sync::Arc;

use super::settings::SendError;
use crate::broker::{ActiveSenders, Broker, FailedProducer};
use crate::error::Error;
use crate::publish::Published;
use crate::util::StdArc;

/// Fails the sends of one producer.
#[derive(Clone)]
pub(super) struct UnreportedErrors {
    pub(super) failures: Arc<Failures<SendError>>,
    topic: StdArc<str>,
    senders: Arc<ActiveSenders>,
}

impl UnreportedErrors {
    pub(super) fn new(broker: &Broker, topic: &StdArc<str>) -> Self {
        Self { failures: Arc::default(), topic: StdArc::clone(topic), senders: Arc::clone(broker.senders()) }
    }

    pub(super) fn fail_send(&self, promise: Promise<Published, SendError>, started: Epoch, error: SendError) {
        self.watch();
        self.fail(promise, started, error);
    }

    /// Fails a send that was never queued. The broker's close need not answer for one that has started after it.
    pub(super) fn fail_rejected_send(&self, promise: Promise<Published, SendError>, error: SendError) {
        if !self.senders.is_closed() {
            self.watch();
        }
        self.fail(promise, self.failures.epoch(), error);
    }

    fn watch(&self) {
        let watched = Watched { failures: Arc::clone(&self.failures), topic: StdArc::clone(&self.topic) };
        self.senders.watch(Arc::as_ptr(&self.failures).addr(), Box::new(watched));
    }

    fn fail(&self, promise: Promise<Published, SendError>, started: Epoch, error: SendError) {
        // One bad message must fail no other.
        let receipt = Failures::record(&self.failures, &error, started, Effect::FailsFlushes);
        promise.fail(error, receipt);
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
        self.failures.check_all().err().map(Error::of_topic(&self.topic))
    }
}
