//! Staging the requests that change the ledger table, but hold no entries.

use super::record::RecordKind;
use super::request::Effect;
use super::writer::LogWriter;
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;
use crate::storage::table::CloseCheck;

/// A request's effect, unless it changes nothing, and the value with which it completes.
pub(super) type Staged<T> = Result<(Option<Effect>, T), StoreError>;

impl<D: Directory> LogWriter<D> {
    pub(super) fn stage_create(&mut self, group: String, ledger: i64, epoch: u64) -> Staged<()> {
        self.load_for_creation(&group, ledger)?;
        self.table.check_create(&group, ledger, epoch)?;
        self.ensure_capacity_to_create()?;

        let offset = self.stage_control_record(RecordKind::Create, ledger, 0, epoch, group.as_bytes())?;
        let created_at = (self.active.generation, offset.into());
        self.table.create(&group, ledger, epoch, created_at);
        Ok((Some(Effect::Create { group, ledger, epoch, created_at }), ()))
    }

    pub(super) fn stage_close(&mut self, ledger: i64, epoch: u64) -> Staged<i64> {
        self.load_ledger(ledger)?;
        match self.table.check_close(ledger, epoch)? {
            CloseCheck::AlreadyApplied(last) => Ok((None, last)),
            CloseCheck::Required(last) => {
                self.stage_control_record(RecordKind::Close, ledger, last, epoch, &[])?;
                self.table.close(ledger);
                self.schedule.recently_retired += 1;
                Ok((Some(Effect::Close { ledger }), last))
            }
        }
    }

    pub(super) fn stage_recover(&mut self, ledger: i64, epoch: u64) -> Staged<i64> {
        self.load_ledger(ledger)?;
        match self.table.check_recover(ledger, epoch)? {
            CloseCheck::AlreadyApplied(last) => Ok((None, last)),
            CloseCheck::Required(last) => {
                self.stage_control_record(RecordKind::Recover, ledger, last, epoch, &[])?;
                self.table.recover(ledger, epoch);
                self.schedule.recently_retired += 1;
                Ok((Some(Effect::Recover { ledger, epoch }), last))
            }
        }
    }

    pub(super) fn stage_delete(&mut self, ledger: i64, epoch: u64) -> Staged<()> {
        self.load_ledger(ledger)?;
        self.table.check_delete(ledger, epoch)?;

        let leaves_tombstone = self.table.row(ledger)?.created_at < self.archiver.log_end;
        self.stage_control_record(RecordKind::Delete, ledger, leaves_tombstone.into(), epoch, &[])?;
        self.table.delete_resident(ledger, leaves_tombstone);
        self.schedule.recently_retired += 1;
        Ok((Some(Effect::Delete { ledger, leaves_tombstone }), ()))
    }

    pub(super) fn stage_pair(&mut self, store_id: u64) -> Staged<u64> {
        if let Some(existing) = self.table.store_id {
            return Ok((None, existing));
        }

        self.stage_control_record(RecordKind::Pair, 0, 0, store_id, &[])?;
        self.table.store_id = Some(store_id);
        Ok((Some(Effect::Pair { store_id }), store_id))
    }
}
