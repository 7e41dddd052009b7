//! Leaves the log of an import as if brokers had written it, so that the collectors and a repair need no special case.

use folio_ledger::storage::StoreError;

use super::collect::Failure;
use super::names::{HEADS, WriterId};
use super::row::head_of;
use super::seal::list_objects;
use super::{Log, backup, registration};

impl Log {
    /// Removes the debris of interrupted attempts, and copies etcd to the bucket. No other writer may be running.
    pub(crate) async fn finish_import(&self) -> Result<(), Failure> {
        let own = self.registered_writer(None).await?;
        let heads = self.kv.scan(HEADS, false).await?;

        // This write is fenced, so its success also proves that none of the heads is that of a later attempt or broker.
        self.kv.apply([registration::put_highest(own.registration)]).await?;

        // The entries in the debris have been copied again. A repair would add them to their topics a second time.
        for stored in heads {
            let writer = WriterId::parse(&stored.key[HEADS.len()..]);
            if let Some(writer) = writer.filter(|writer| *writer != own.id) {
                self.delete_uncommitted(writer, head_of(&stored)?).await?;
            }
        }

        if !self.options.backup_interval.is_zero() {
            backup::copy(self, &mut 0).await?.ok_or(StoreError::Dropped)?;
        }
        Ok(())
    }

    async fn delete_uncommitted(&self, writer: WriterId, head: u64) -> Result<(), Failure> {
        let mut names = list_objects(self.objects(), writer).await?;
        names.retain(|name| !name.is_below(head));

        if !names.is_empty() {
            self.objects.delete(names.into_iter().map(|name| writer.object(name)).collect()).await?;
        }
        Ok(())
    }
}
