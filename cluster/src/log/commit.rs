//! Commits a writer's stored objects in etcd, and completes their appends.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::Log;
use super::names::{decode_head, encode_head, span_of};
use super::outage::BACKOFF;
use super::row::{Fence, decode};
use super::upload::Upload;
use super::writer::Writer;
use crate::kv::{Compare, KeyValue, MAX_OPERATIONS, Op, Txn};

/// The longest delay of a commit that a fence can ask for.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// The number of reads at the end of a commit's branches.
const READS: usize = 3;

/// etcd no longer has the state that the writer left there, so the writer must stop.
pub(super) struct Lost(pub(super) &'static str);

/// Commits the uploads in order, until there are no more.
pub(super) async fn run(
    log: &Log,
    writer: &Writer,
    mut uploads: mpsc::UnboundedReceiver<Upload>,
) -> Result<(), Lost> {
    let mut committer = Committer { log, writer, head: 0, known_fences: Vec::new(), pause: Duration::ZERO };
    let mut next = None;
    loop {
        let first = match next.take() {
            Some(upload) => upload,
            None => match timeout(log.options.collect_interval, uploads.recv()).await {
                Ok(Some(upload)) => upload,
                Ok(None) => return Ok(()),
                // An idle writer reads its fences too, so that it forgets the ledgers that have ended.
                Err(_) => {
                    committer.commit(committer.head).await?;
                    continue;
                }
            },
        };
        let mut stored = vec![wait_until_stored(first).await?];
        while let Ok(upload) = uploads.try_recv() {
            if !upload.stored.is_finished() {
                next = Some(upload);
                break;
            }
            stored.push(wait_until_stored(upload).await?);
        }
        committer.commit(stored[stored.len() - 1].head).await?;
        for upload in stored {
            writer.confirm(upload.appends);
        }
        // The appends that have arrived meanwhile may now be uploaded early.
        writer.wake.notify_one();

        if !committer.pause.is_zero() {
            sleep(std::mem::take(&mut committer.pause)).await;
        }
    }
}

async fn wait_until_stored(mut upload: Upload) -> Result<Upload, Lost> {
    match (&mut upload.stored).await {
        Ok(true) => Ok(upload),
        _ => Err(Lost("an upload was abandoned")),
    }
}

struct Committer<'a> {
    log: &'a Log,
    writer: &'a Writer,
    /// The number of the first object that is not committed.
    head: u64,
    /// The keys of the fences that the writer has read. The next commit deletes them.
    known_fences: Vec<String>,
    /// The delay of the next commit that a fence has asked for.
    pause: Duration,
}

impl Committer<'_> {
    /// Raises the head to `head`, and tells the writer about all fences that were set before that.
    async fn commit(&mut self, head: u64) -> Result<(), Lost> {
        let (revision, created_tag) = self.writer.last_creation();
        let txn = self.transaction(head, created_tag);
        let mut backoff = BACKOFF;
        let reads = txn.otherwise.len() - READS;
        // A repeated or late copy of the transaction changes nothing.
        let mut reply = loop {
            match self.log.kv.txn(txn.clone()).await {
                Ok(reply) => break reply,
                Err(error) => self.log.committing.failed(&error),
            }
            sleep(backoff.next_delay()).await;
        };
        self.log.committing.succeeded();
        let found = reply.take_one(reads).and_then(|found| decode_head(&found.value));
        if found.is_none() {
            return Err(Lost("etcd no longer knows the writer"));
        }
        let created_at = reply.take_one(reads + 1).map_or(0, |found| found.revision);
        if !reply.succeeded && found != Some(head) || created_at < revision {
            return Err(Lost("etcd has returned to an earlier state"));
        }
        self.learn(reply.take(reads + 2))?;
        self.writer.committed(head);
        if span_of(std::mem::replace(&mut self.head, head)) < span_of(head) {
            self.log.span_ended.notify_one();
        }
        Ok(())
    }

    fn transaction(&mut self, head: u64, created_tag: u64) -> Txn {
        let key = self.writer.id.head_key();
        let mut when = vec![Compare::ValueLess(key.clone(), encode_head(head))];
        // A restored etcd must not come to commit objects whose ledgers it has never seen, or they would be
        // collected as garbage.
        when.extend(
            self.head.checked_sub(1).map(|below| Compare::ValueGreater(key.clone(), encode_head(below))),
        );
        let mut otherwise: Vec<_> =
            self.known_fences.drain(..).take(MAX_OPERATIONS - READS - 1).map(Op::Delete).collect();
        let reads: [Op; READS] = [
            Op::Get(key.clone()),
            Op::Get(self.writer.id.created_key(created_tag)),
            Op::prefix(self.writer.id.fences_prefix()),
        ];
        otherwise.extend(reads);
        let mut then = otherwise.clone();
        then.push(Op::Put(key, encode_head(head), None));
        Txn { when, then, otherwise }
    }

    fn learn(&mut self, fences: Vec<KeyValue>) -> Result<(), Lost> {
        for stored in fences {
            let fence: Fence = decode(&stored).map_err(|_| Lost("a fence in etcd is damaged"))?;
            self.pause = self.pause.max(Duration::from_millis(fence.pause_millis).min(MAX_PAUSE));
            self.writer.fence(fence);
            self.known_fences.push(stored.key);
        }
        Ok(())
    }
}
