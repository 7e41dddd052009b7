//! Completes what a crash or a repair has left unfinished, when a compacted topic is opened.

use folio_ledger::{Done, Position, detach};

use super::Compactor;
use crate::backlog::CursorKind;
use crate::error::CompactionError;
use crate::snapshot::{Manifest, Snapshots};
use crate::util::StdArc;

/// The condition of a topic's snapshot after recovery.
#[must_use]
enum Recovered {
    /// The snapshot has all its blocks, or the topic has no snapshot.
    Intact,
    /// The snapshot has lost blocks, so its summary may be wrong.
    MustRewrite,
}

impl Compactor {
    /// Opens the snapshot in the background, and starts a run if it has lost blocks.
    pub(crate) fn recover(this: &StdArc<Self>) {
        let this = StdArc::clone(this);
        detach(async move {
            match this.clean_up().await {
                Ok(Recovered::Intact) => {}
                Ok(Recovered::MustRewrite) => {
                    let _may_be_running = Self::start(&this, Done::new(drop));
                }
                Err(error) => this.warn(&error, "failed to recover the compacted snapshot"),
            }
        });
    }

    /// Makes the manifest and the cursor agree with the current snapshot, and deletes all other snapshots.
    async fn clean_up(&self) -> Result<Recovered, CompactionError> {
        let _changing = self.changes.lock().await;
        let Some(stored) = Manifest::stored(&self.ledger.properties()) else { return Ok(Recovered::Intact) };

        // After a crash, the current snapshot can be newer than the one that the manifest names.
        let (snapshot, _) = Snapshots::current(&self.snapshots).await?;
        let named = snapshot.as_ref().map(|snapshot| snapshot.summary);
        let is_whole = snapshot.is_none_or(|snapshot| snapshot.is_whole());
        let actual = Manifest { named, is_repaired: !is_whole, is_required: false, ..stored };

        let has_garbage = self.snapshots.ledgers.versions().await?.len() > usize::from(named.is_some());
        if has_garbage || actual != stored || named.is_some_and(|summary| self.cursor_lags(summary.horizon)) {
            // The write raises the floor above the other snapshots, and fails on a former owner.
            let manifest = self.store_manifest(actual).await?;
            self.free_compacted(manifest).await;
        }

        Ok(if is_whole { Recovered::Intact } else { Recovered::MustRewrite })
    }

    /// Returns `true` if the durable cursor still retains entries before `horizon`.
    fn cursor_lags(&self, horizon: Position) -> bool {
        let cursors = CursorKind::Compaction.cursors(&self.ledger);
        cursors.iter().any(|cursor| self.ledger.entries_between(cursor.mark_deleted, horizon) > 0)
    }
}
