//! Enables and disables deduplication on an open topic.
//!
//! Disabling discards the state and deletes its cursors. Enabling starts from nothing, and only after any
//! leftover cursor is deleted, so no sequence ID from an earlier period can make a new message a duplicate.

use folio_ledger::unstable::LedgerCallbacks;
use folio_ledger::{CursorError, Done, ask, detach};
use folio_sync::Arc;
use folio_sync::atomic::Ordering;

use super::shards::{Shards, stored_dedup_cursors};
use super::table::SequenceTable;
use super::{Dedup, Sequences};
use crate::error::TopicError;
use crate::memory::Memory;
use crate::options::{Deduplication, TopicOptions};
use crate::publish::Publisher;

/// The requests to change a topic's deduplication, which one task at a time applies.
#[derive(Default)]
pub(super) struct Switch {
    pub(super) wanted: Option<Deduplication>,
    /// The budget that pays for the names, if the broker has one.
    pub(super) memory: Option<Arc<Memory>>,
    waiters: Vec<Done<(), TopicError>>,
    is_running: bool,
}

impl Publisher {
    /// Returns the deduplication state if deduplication is enabled.
    #[inline]
    pub(crate) fn dedup(&self) -> Option<&Dedup> {
        // Acquire: pairs with the Release in `activate`, before which the sequence IDs were cleared.
        self.dedup.get().map(|dedup| &**dedup).filter(|dedup| dedup.is_enabled.load(Ordering::Acquire))
    }

    /// Returns the options that the topic was opened with, with deduplication as it is now.
    pub(crate) fn current_options(&self) -> &TopicOptions {
        let is_switched = self.dedup().is_some() != self.options.deduplication.is_some();
        let switched = self.dedup.get().and_then(|dedup| dedup.switched_options.get());
        switched.filter(|_| is_switched).unwrap_or(&self.options)
    }

    /// Enables or disables deduplication, and completes `done` once that is in effect. Only enabling can fail.
    pub(crate) fn set_dedup(
        this: &Arc<Self>,
        wanted: Option<Deduplication>,
        memory: Option<Arc<Memory>>,
        done: Done<(), TopicError>,
    ) {
        if wanted.is_none() && this.dedup.get().is_none() {
            return done.complete(Ok(()));
        }
        let dedup = this.dedup.get_or_init(Box::default);
        dedup.switch.lock().memory = memory;
        if wanted.is_some() != this.options.deduplication.is_some() {
            let switched = || TopicOptions { deduplication: wanted, ..TopicOptions::clone(&this.options) };
            dedup.switched_options.get_or_init(switched);
        }
        dedup.switch.lock().wanted = wanted;
        Self::run_switch(this, done);
    }

    /// Returns `true` if deduplication is disabled but its cursors still exist, which prevents trimming.
    pub(crate) fn has_stale_dedup_cursors(&self) -> bool {
        self.dedup().is_none() && !stored_dedup_cursors(&self.ledger).is_empty()
    }

    /// Deletes the deduplication cursors if deduplication is disabled.
    pub(crate) fn delete_stale_dedup_cursors(this: &Arc<Self>) {
        if this.has_stale_dedup_cursors() {
            Self::run_switch(this, Done::new(drop));
        }
    }

    /// Brings the topic to the wanted state, after any change that is in progress.
    fn run_switch(this: &Arc<Self>, done: Done<(), TopicError>) {
        let mut switch = this.dedup.get_or_init(Box::default).switch.lock();
        switch.waiters.push(done);
        if std::mem::replace(&mut switch.is_running, true) {
            return;
        }
        drop(switch);
        let this = Arc::clone(this);
        detach(async move {
            let Some(dedup) = this.dedup.get() else { return };
            loop {
                let (wanted, waiters) = {
                    let mut switch = dedup.switch.lock();
                    switch.is_running = !switch.waiters.is_empty();
                    (switch.wanted, std::mem::take(&mut switch.waiters))
                };
                if waiters.is_empty() {
                    return;
                }
                let result = match wanted {
                    Some(_) if this.dedup().is_some() => Ok(()),
                    Some(options) => this.enable_dedup(dedup, options).await,
                    None => {
                        let _retried_by_maintenance = this.disable_dedup(dedup).await;
                        Ok(())
                    }
                };
                for done in waiters {
                    done.complete(result.clone());
                }
            }
        });
    }

    async fn disable_dedup(&self, dedup: &Dedup) -> Result<(), CursorError> {
        // Relaxed: nothing is read on the basis of `false`.
        dedup.is_enabled.store(false, Ordering::Relaxed);
        let shards = dedup.active.lock().take().map(|active| active.shards);
        if let Some(shards) = shards {
            shards.stop().await;
        }
        let delete = |name: &String| self.ledger.delete_cursor(name);
        let deletions: Vec<_> = stored_dedup_cursors(&self.ledger).iter().map(delete).collect();
        let mut result = Ok(());
        for deletion in deletions {
            let deleted = deletion.await;
            self.counters.failed_cleanups.add(deleted.is_err().into());
            result = result.and(deleted);
        }
        result
    }

    async fn enable_dedup(&self, dedup: &Dedup, options: Deduplication) -> Result<(), TopicError> {
        self.disable_dedup(dedup).await.map_err(TopicError::Cursor)?;
        // A message of the previous period must not record its sequence ID in this one.
        ask(|done: Done<(), TopicError>| self.ledger.flush_then(|| done.complete(Ok(())))).await?;
        let shards = Shards::open(&self.ledger, options.repair).await.map_err(TopicError::Cursor)?;
        let (mut table, now) = (SequenceTable::default(), self.clock.now());
        // The lock makes every producer either one of these, or one that is admitted with deduplication.
        let registry = self.registry.lock();
        for producer in registry.live.values() {
            let sequences = producer.sequences.get_or_init(|| Arc::new(Sequences::new(0)));
            sequences.clear();
            table.adopt(&producer.name, Arc::clone(sequences));
        }
        dedup.activate(options, shards, table, now);
        drop(registry);
        Ok(())
    }
}
