//! Finds the last message that a consumer can receive, which tells a reader whether it has caught up.

use folio_ledger::{Entry, Position};
use folio_sync::Arc;

use crate::dispatch::{DispatchState, KeyFilter, LogSearch, Selection, SnapshotSearch};
use crate::error::{CompactionError, Error};
use crate::snapshot::{Contents, LastMessages, MessageId, Snapshot, SnapshotReader, Snapshots, Summary};
use crate::subscription::ConsumerHandle;
use crate::topic::Topic;
use crate::util::mask;

/// The size of one read of a snapshot.
const READ_BYTES: u64 = 1 << 20;

impl Topic {
    /// Returns the position and the batch index of the last message that `consumer` can receive, if any.
    ///
    /// `consumer` must belong to this topic. The result accounts for transactions, for
    /// [compaction](ConsumerHandle::last_message) and for the consumer's [keys](ConsumerHandle::restrict_keys).
    ///
    /// If the keys are restricted, the first call searches the log backwards, and may read the whole snapshot of a
    /// compacted consumer. Later calls read only what has been published or compacted since.
    ///
    /// # Errors
    /// Fails if the log or the snapshot cannot be read.
    ///
    /// # Cancel safety
    /// This method is cancel safe: it changes nothing.
    pub fn last_message_for(
        &self,
        consumer: &ConsumerHandle,
    ) -> impl Future<Output = Result<Option<(Position, Option<u32>)>, Error>> + Send + use<> {
        let topic = self.clone();
        let filter = consumer.key_filter();
        let compacted = consumer.state_if_compacted();
        let client = consumer.renumbered_for();

        async move {
            // The log goes first: whatever is trimmed from it in the meantime is then in the snapshot.
            let in_log = match &filter {
                Some(filter) => topic.last_match_in_log(filter).await?,
                None => topic.last_committed().await?.as_ref().map(last_of_entry),
            };
            let Some(state) = compacted else { return Ok(in_log) };

            let is_covered =
                |summary: &Summary| in_log.is_none_or(|(position, _)| position < summary.horizon);
            let snapshot = state.last_compacted().await.map_err(Error::of_topic(topic.name()))?;
            match (snapshot.filter(|(summary, _)| is_covered(summary)), filter) {
                (None, _) => Ok(in_log),
                (Some((_, last)), None) => {
                    state.renumber_last(last, client).await.map_err(Error::of_topic(topic.name()))
                }
                (Some(_), Some(filter)) => {
                    last_match_in_snapshot(&state, &filter).await.map_err(Error::of_topic(topic.name()))
                }
            }
        }
    }

    async fn last_match_in_log(&self, filter: &KeyFilter) -> Result<Option<MessageId>, Error> {
        let previous = *filter.log_search.lock();
        let after = previous.map_or(Position::EARLIEST, |search| search.up_to);
        let up_to = self.last_decided().max(after);

        let mut select = filter.selector();
        let newer = self.find_last_committed(after, up_to, |entry: &[u8]| !select(entry).is_empty()).await?;
        let newer = newer.map(|entry| match select(&entry.payload) {
            Selection::All => last_of_entry(&entry),
            Selection::Only(indexes) => (entry.position, mask::last(&indexes)),
        });
        let found = newer.or(previous.and_then(|search| search.found));
        *filter.log_search.lock() = Some(LogSearch { up_to, found });

        // The result of an earlier search may have been trimmed since.
        Ok(found.filter(|(position, _)| self.ledger().contains(*position)))
    }
}

fn last_of_entry(entry: &Entry) -> MessageId {
    let parsed = folio_wire::Entry::parse_trusted(&entry.payload).ok();
    let size = parsed.and_then(|parsed| parsed.metadata.messages_in_batch);
    (entry.position, size.map(|size| size.wrapping_sub(1)))
}

async fn last_match_in_snapshot(
    state: &DispatchState,
    filter: &KeyFilter,
) -> Result<Option<MessageId>, CompactionError> {
    let Some(snapshots) = state.delivery_limits.snapshots() else { return Ok(None) };

    loop {
        let (Some(snapshot), replacements) = Snapshots::current(&snapshots).await? else { return Ok(None) };
        let previous = *filter.snapshot_search.lock();
        let searched = match previous {
            Some(search) if search.replacements == replacements => Ok(search.found),
            _ => search_snapshot(&snapshot, filter).await,
        };

        match searched {
            Ok(found) => {
                *filter.snapshot_search.lock() = Some(SnapshotSearch { replacements, found });
                let skips_tombstones = state.can_skip_tombstones(&snapshot.summary, replacements);
                return Ok(if skips_tombstones { found.value } else { found.any });
            }
            // A compaction has replaced the snapshot during the search.
            Err(error)
                if snapshots.recover(&snapshot, &error) && snapshots.replacements() != replacements => {}
            Err(error) => return Err(error),
        }
    }
}

async fn search_snapshot(
    snapshot: &Arc<Snapshot>,
    filter: &KeyFilter,
) -> Result<LastMessages, CompactionError> {
    let mut reader = SnapshotReader::new(snapshot);
    let mut select = filter.selector();
    let mut found = LastMessages::default();

    while reader.fill(READ_BYTES).await? {
        for mut record in reader.records.drain(..) {
            match (select(&record.entry), &mut record.contents) {
                (selection, _) if selection.is_empty() => continue,
                (Selection::Only(own), Contents::Batch { values, hidden, .. }) => {
                    mask::intersect(values, &own);
                    mask::intersect(hidden, &own);
                }
                _ => {}
            }

            let last = record.last_messages();
            found.value = last.value.or(found.value);
            found.any = last.any.or(found.any);
        }
    }
    Ok(found)
}
