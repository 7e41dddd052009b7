//! Creates, closes, recovers and deletes ledgers, by compare-and-set on their rows.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::StoreError;
use tokio::time::{Instant, timeout};

use super::Log;
use super::attempts::{ATTEMPTS, Attempts};
use super::lookup::Purpose;
use super::names::{WriterId, ledger_key};
use super::row::{Fence, Row, StoredRow, head_of};
use super::table::{Extent, Origin};
use super::writer::Writer;
use crate::kv::{Compare, KeyValue, Op, Reply, Txn};
use crate::metadata::write_error;

/// How long a creation waits for a writer to be registered.
const REGISTRATION_TIME: Duration = Duration::from_secs(10);

/// The number of failed cuts after which the writer is asked to pause. A writer that commits more often than
/// once per round trip would otherwise never be fenced.
const CONFLICTS_BEFORE_PAUSE: u32 = 2;

/// The entries of a ledger, as known to the writer that has confirmed all of them.
pub(super) struct Drained {
    pub(super) writer: Arc<Writer>,
    pub(super) tag: u64,
    pub(super) extent: Extent,
}

impl Log {
    async fn write(&self, txn: Txn) -> Result<Reply, StoreError> {
        self.kv.txn(txn).await.map_err(|error| write_error(&error))
    }

    /// Closes a ledger with the entries `end`, unless its row has changed. Returns `true` if it was closed.
    async fn store_end(&self, previous: &StoredRow, end: Extent) -> Result<bool, StoreError> {
        let then = Row { end: Some(end), ..previous.row.clone() }.close(&previous.unknown);
        let txn = Txn { when: vec![previous.is_unchanged()], then, otherwise: Vec::new() };
        Ok(self.write(txn).await?.succeeded)
    }

    /// Waits for a registered writer other than `lost`.
    pub(super) async fn registered_writer(&self, lost: Option<WriterId>) -> Result<Arc<Writer>, StoreError> {
        let mut writers = self.writer.subscribe();
        let is_usable =
            |writer: &Option<Arc<Writer>>| writer.as_ref().is_some_and(|new| Some(new.id) != lost);
        let found = timeout(REGISTRATION_TIME, writers.wait_for(is_usable)).await;
        found.ok().and_then(Result::ok).and_then(|writer| writer.clone()).ok_or(StoreError::Dropped)
    }

    pub(super) async fn create(&self, group: String, ledger: i64, epoch: u64) -> Result<(), StoreError> {
        let mut row = Row { ledger, group, created_epoch: epoch, epoch, ..Row::default() };
        let mut lost = None;
        loop {
            let writer = self.registered_writer(lost).await?;
            row.writer = writer.id.0;
            (row.tag, row.start) = writer.begin_create(Origin { ledger, group: row.group.clone(), epoch });
            let when = vec![Compare::Revision(ledger_key(ledger), 0), Compare::Exists(writer.id.head_key())];
            let mut then = row.put(&[]);
            then.push(Op::Put(writer.id.created_key(row.tag), Bytes::new(), None));
            // This is never repeated, because a late copy could bring a deleted tag back.
            let reply = self.write(Txn { when, then, otherwise: vec![Op::Get(ledger_key(ledger))] });
            match reply.await {
                Ok(Reply { succeeded: true, revision, .. }) => {
                    self.views.remove(&ledger);
                    writer.finish_create(row.tag, revision);
                    return Ok(());
                }
                refused => {
                    writer.forget(row.tag);
                    if refused?.take_one(0).is_some() {
                        return Err(StoreError::Exists(ledger));
                    }
                }
            }
            // The writer was retired while its lease had lapsed, which it is about to notice.
            lost = Some(writer.id);
        }
    }

    /// Closes a ledger. Without `drained`, its end is found as in a recovery.
    pub(super) async fn close_ledger(
        &self,
        ledger: i64,
        epoch: u64,
        drained: Option<Drained>,
    ) -> Result<i64, StoreError> {
        // The caller goes on without a close that failed, and an open ledger is slower to read.
        let mut closed = Err(StoreError::Dropped);
        for _ in 0..ATTEMPTS {
            closed = self.try_close(ledger, epoch, drained.as_ref()).await;
            if closed != Err(StoreError::Dropped) {
                break;
            }
        }
        if let (Ok(_), Some(Drained { writer, tag, .. })) = (&closed, drained) {
            writer.forget(tag);
        }
        closed
    }

    async fn try_close(&self, ledger: i64, epoch: u64, drained: Option<&Drained>) -> Result<i64, StoreError> {
        loop {
            let stored = self.row(ledger).await?;
            let row = &stored.row;
            row.check_epoch(epoch)?;
            if let Some(end) = row.end {
                return Ok(end.entries - 1);
            }
            if epoch != row.created_epoch {
                return Err(StoreError::Invalid(
                    "cannot close a ledger from an earlier epoch; recover it instead",
                ));
            }
            let is_whole = |drained: &&Drained| {
                row.is_growing() && (drained.writer.id, drained.tag) == (row.writer(), row.tag)
            };
            let Some(&Drained { extent, .. }) = drained.filter(is_whole) else {
                return self.recover(ledger, epoch).await;
            };
            if self.store_end(&stored, extent).await? {
                return Ok(extent.entries - 1);
            }
        }
    }

    pub(super) async fn recover(&self, ledger: i64, epoch: u64) -> Result<i64, StoreError> {
        let stored = self.fence(ledger, epoch, Row::put).await?;
        Ok(self.finish_recovery(stored).await?.entries - 1)
    }

    pub(super) async fn delete(&self, ledger: i64, epoch: u64) -> Result<(), StoreError> {
        let deleted = self.fence(ledger, epoch, |row, _| row.delete()).await;
        self.views.remove(&ledger);
        deleted.map(drop)
    }

    /// Raises a ledger's epoch, cuts it if it is growing, and applies the `operations` for the resulting row.
    async fn fence(
        &self,
        ledger: i64,
        epoch: u64,
        operations: fn(&Row, &[u8]) -> Vec<Op>,
    ) -> Result<StoredRow, StoreError> {
        let mut stored = self.row(ledger).await?;
        let (mut head, mut conflicts, mut round_trip): (Option<KeyValue>, _, _) = (None, 0, Duration::ZERO);
        loop {
            stored.row.check_epoch(epoch)?;
            if stored.row.is_growing() && head.is_none() {
                (stored, head) = self.row_and_head(&stored.row).await?;
                continue;
            }
            let (mut row, writer) = (Row { epoch, ..stored.row.clone() }, stored.row.writer());
            let mut txn = Txn { when: vec![stored.is_unchanged()], ..Txn::default() };
            let mut fence = None;
            if let Some(head) = head.filter(|_| row.is_growing()) {
                let cut = head_of(&head)?;
                (row.cut, fence) = (Some(cut), Some(Fence { tag: row.tag, cut, epoch, pause_millis: 0 }));
                // Otherwise a commit in between would acknowledge entries beyond the cut.
                txn.when.push(Compare::Revision(head.key, head.revision));
            }
            txn.then = operations(&row, &stored.unknown);
            txn.then.extend(fence.map(|fence| fence.put(writer)));
            txn.otherwise = Self::read_row_and_head(&row);
            if fence.is_some() && conflicts >= CONFLICTS_BEFORE_PAUSE {
                txn.otherwise.push(Fence::pause(3 * round_trip).put(writer));
            }
            let sent_at = Instant::now();
            let reply = self.write(txn).await?;
            (conflicts, round_trip) = (conflicts + 1, sent_at.elapsed());
            if reply.succeeded {
                if let Some((fence, own)) = fence.zip(self.current_writer().filter(|own| own.id == writer)) {
                    own.fence(fence);
                }
                return Ok(StoredRow { row, revision: reply.revision, unknown: stored.unknown });
            }
            (stored, head) = Self::take_row_and_head(&row, reply)?;
        }
    }

    /// Closes a ledger that has been cut, and returns its entries. Any broker may do this.
    pub(super) async fn finish_recovery(&self, mut stored: StoredRow) -> Result<Extent, StoreError> {
        let ledger = stored.row.ledger;
        let identity = (stored.row.writer, stored.row.tag);
        let mut attempts = Attempts::default();
        loop {
            let row = &stored.row;
            let cut = match (row.end, row.cut) {
                _ if (row.writer, row.tag) != identity => return Err(StoreError::NoSuchLedger(ledger)),
                (Some(end), _) => return Ok(end),
                (None, Some(cut)) => cut,
                (None, None) => return Err(StoreError::Dropped),
            };
            match self.extent_below(row, cut, &attempts, Purpose::Recovery).await {
                Ok(end) if self.store_end(&stored, end).await? => {
                    return Ok(end);
                }
                Ok(_) => {}
                // Another broker may have closed the ledger, and then collected the objects.
                Err(error) if attempts.may_retry(&error) => {}
                Err(error) => return Err(error),
            }
            stored = self.row(ledger).await?;
        }
    }
}
