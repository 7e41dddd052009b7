//! Adds topics to the records of open transactions.
//!
//! One task writes the records in rounds. The joins that arrive during a round wait for the next round, so on
//! a busy broker the topics of a transaction share one write.

use std::collections::BTreeMap;

use folio_ledger::{Answer, Promise, detach};
use folio_sync::Arc;

use super::record::key;
use super::{Records, TransactionState};
use crate::error::TransactionError;
use crate::util::task::spawn;

/// A topic that waits to be added to a record.
pub(super) struct Join {
    topic: String,
    promise: Promise<(), TransactionError>,
}

/// The joins of one round, by transaction ID.
pub(super) type JoinRound = BTreeMap<u64, Vec<Join>>;

impl Records {
    /// Adds `topic` to the record of the transaction `id`. Fails unless the transaction is open.
    pub(crate) fn join(this: &Arc<Self>, id: u64, topic: &str) -> Answer<(), TransactionError> {
        let (promise, joined) = Promise::new();

        let mut waiting = this.joins.lock();
        let is_writing = waiting.is_some();
        waiting
            .get_or_insert_default()
            .entry(id)
            .or_default()
            .push(Join { topic: topic.to_owned(), promise });
        drop(waiting);

        if !is_writing {
            detach(Self::write_rounds(Arc::clone(this)));
        }
        joined
    }

    /// Writes rounds until no join is waiting.
    async fn write_rounds(this: Arc<Self>) {
        while let Some(round) = this.take_round() {
            // All writes start before any is awaited, so that they run concurrently.
            let writes: Vec<_> =
                round.into_iter().map(|(id, joins)| Self::start_write(&this, id, joins)).collect();

            for written in writes {
                let _reported = written.await;
            }
        }
    }

    /// Takes the waiting joins. If there are none, the caller must stop, and the next join starts a new task.
    fn take_round(&self) -> Option<JoinRound> {
        let mut waiting = self.joins.lock();
        let round = waiting.take().filter(|round| !round.is_empty())?;
        *waiting = Some(JoinRound::new());
        Some(round)
    }

    /// Starts writing the `joins` of the transaction `id`. Their promises receive the result.
    fn start_write(this: &Arc<Self>, id: u64, joins: Vec<Join>) -> Answer<(), TransactionError> {
        let this = Arc::clone(this);
        spawn(async move {
            let result = this.add_topics(id, &joins).await;
            for join in joins {
                join.promise.complete(result.clone());
            }
            Ok(())
        })
    }

    async fn add_topics(&self, id: u64, joins: &[Join]) -> Result<(), TransactionError> {
        let mut attempts = 0;
        loop {
            let (mut record, version) = self.read(id).await?;
            if record.info.state != TransactionState::Open {
                return Err(record.ended());
            }

            let topics = &mut record.info.topics;
            let count_before = topics.len();
            for Join { topic, .. } in joins {
                if let Err(index) = topics.binary_search(topic) {
                    topics.insert(index, topic.clone());
                }
            }
            if topics.len() == count_before {
                return Ok(());
            }

            // The version check keeps a topic from joining after the decision.
            if self.try_write(key(id), version, record.encode()?, &mut attempts).await? {
                return Ok(());
            }
        }
    }
}
