//! Turns a data directory into the ledgers and values that its copy consists of, always in the same order.

use std::collections::BTreeSet;

use bytes::Bytes;
use folio_log::storage::ask;
use folio_log::wait;

use super::{ImportError, ImportSource};
use crate::cursor::{CursorHead, VERSION, count_acks, cursor_key, cursor_key_prefix, parse_cursor_key};
use crate::error::Mismatch;
use crate::managed::{
    DecodeError, ID_MARGIN, LedgerList, LedgerRecord, NEXT_LEDGER_KEY, PAGE_PREFIX, PAIRING_KEY, Pairing,
    RECENT_LEDGER_IDS, parse_record_key, record_key,
};
use crate::storage::{Change, Expected, LedgerInfo, LogStorage, ReadLimits, StoreError};

pub(super) const READ_LIMITS: ReadLimits = ReadLimits { entries: 16_384, bytes: 1 << 20 };

/// The work of an item besides its entries, each byte of which counts as 1.
const ITEM_WORK: u64 = 1 << 10;

/// The part of a cursor's size limit that an owner reserves for headers when it writes the acknowledgements.
const ACKS_RESERVE_BYTES: usize = 64;

type Visit<'a> = dyn FnMut(Item) -> Result<(), ImportError> + 'a;

pub(super) enum Item {
    Ledger(SourceLedger),
    /// A metadata key and its value, which replaces that of an earlier item.
    Value(String, Bytes),
}

impl Item {
    pub(super) fn work(&self) -> u64 {
        match self {
            Self::Ledger(ledger) => ITEM_WORK + ledger.bytes,
            Self::Value(..) => ITEM_WORK,
        }
    }
}

pub(super) struct SourceLedger {
    pub(super) group: String,
    pub(super) id: i64,
    pub(super) epoch: u64,
    pub(super) entries: i64,
    pub(super) bytes: u64,
}

impl ImportSource {
    /// Checks that the metadata belongs to the log, and knows its recent ledgers. Returns the store ID.
    pub(super) fn check_pairing(&self) -> Result<Option<u64>, ImportError> {
        let pairing = self.pairing()?;

        // Outdated metadata lacks only recent ledgers, but any ledger that predates the pairing can be unlisted.
        let first_ledger = match pairing {
            Some(Pairing { unlisted_below: 0, .. }) => {
                self.next_ledger_id()?.saturating_sub(RECENT_LEDGER_IDS)
            }
            _ => 0,
        };
        let summary = wait(ask(|done| self.log.summary_from(first_ledger, done)))?;
        let summary = summary.expect("a file store supports pairing");
        Pairing::compare(summary.store_id, pairing)?;

        // The walk checks the groups that have a record.
        for name in &summary.groups {
            if self.metadata.get(&record_key(name))?.is_none() {
                self.stored_ledgers(name, &LedgerRecord::default())?;
            }
        }
        Ok(summary.store_id)
    }

    fn pairing(&self) -> Result<Option<Pairing>, ImportError> {
        Ok(self.metadata.get(PAIRING_KEY)?.and_then(|value| Pairing::decode(&value)))
    }

    fn next_ledger_id(&self) -> Result<i64, ImportError> {
        let Some(value) = self.metadata.get(NEXT_LEDGER_KEY)? else { return Ok(0) };
        value[..].try_into().map(i64::from_le_bytes).map_err(|_| invalid(NEXT_LEDGER_KEY))
    }

    /// Calls `visit` with each item. Only one managed ledger's record and one cursor are in memory at a time.
    pub(super) fn walk(&self, visit: &mut Visit<'_>) -> Result<(), ImportError> {
        for pair in self.metadata.scan(String::new())? {
            let (key, value) = pair?;
            if is_application_key(&key)
                && self.conversion.check_value(&key, &value).map_err(ImportError::Unsupported)?
            {
                visit(Item::Value(key, value))?;
            }
        }

        for pair in self.metadata.scan(record_key(""))? {
            let (key, value) = pair?;
            let name = parse_record_key(&key).expect("the scan returns only records");
            self.walk_managed(name, self.load_record(&key, &value)?, visit)?;
        }

        // The server of a backup has gone on to use further IDs, which readers and remote clusters may have stored.
        let next_id = self.next_ledger_id()?.max(self.log.unused_ledger_id()).saturating_add(ID_MARGIN);
        visit(Item::Value(NEXT_LEDGER_KEY.to_owned(), Bytes::copy_from_slice(&next_id.to_le_bytes())))
    }

    fn load_record(&self, key: &str, value: &[u8]) -> Result<LedgerRecord, ImportError> {
        let mut record = LedgerRecord::decode(value).map_err(|error| match error {
            DecodeError::Version(_) => newer_format(key),
            DecodeError::Damaged => invalid(key),
        })?;

        let mut pages = Vec::new();
        for key in record.ledgers.page_keys(record.id) {
            pages.push(self.metadata.get(&key)?.ok_or_else(|| invalid(&key))?);
        }
        record.ledgers.load_pages(pages).ok_or_else(|| invalid(key))?;
        Ok(record)
    }

    fn walk_managed(
        &self,
        name: &str,
        record: LedgerRecord,
        visit: &mut Visit<'_>,
    ) -> Result<(), ImportError> {
        let stored = self.stored_ledgers(name, &record)?;
        if record.is_deleted {
            return Ok(());
        }

        let ledgers = self.listed_ledgers(name, &record, &stored)?;
        if self.conversion.is_replaced(name) {
            return self.walk_replaced(name, record, &ledgers, visit);
        }

        for ledger in ledgers {
            visit(Item::Ledger(ledger))?;
        }
        self.walk_cursors(name, record.id, visit)?;

        // An open ledger stays listed as open, so the first owner treats it as after any crash.
        let mut record = LedgerRecord {
            ledgers: LedgerList::new(record.ledgers.iter().copied().collect()),
            garbage: BTreeSet::new(),
            unlisted_below: 0,
            ..record
        };
        let mut changes = record.seal_pages();
        changes.push(record.to_change(name, Expected::Any));
        visit_changes(changes, visit)
    }

    /// Returns the ledgers of the group `name` in the log. Fails if `record` does not know one that has entries.
    fn stored_ledgers(&self, name: &str, record: &LedgerRecord) -> Result<Vec<LedgerInfo>, ImportError> {
        let stored = wait(ask(|done| self.log.list(name, done)))?;

        let unlisted = stored.iter().rfind(|info| info.last >= 0 && !record.references(info.ledger));
        let Some(ledger) = unlisted.map(|info| info.ledger) else { return Ok(stored) };

        let unlisted_below = self.pairing()?.map_or(i64::MAX, |pairing| pairing.unlisted_below);
        if ledger >= unlisted_below.max(record.unlisted_below) {
            return Err(Mismatch::OlderMetadata { name: name.to_owned(), ledger }.into());
        }

        // A server retains such a ledger, because nothing proves that its entries were consumed.
        Err(ImportError::Unsupported(format!(
            "an earlier release has left ledger {ledger} of {name:?} unlisted, probably while deleting it; run \
             `folio repair`, which makes its entries readable again, and import its copy"
        )))
    }

    /// Returns the ledgers that `record` lists. Fails unless all their entries are among the `stored` ones.
    fn listed_ledgers(
        &self,
        name: &str,
        record: &LedgerRecord,
        stored: &[LedgerInfo],
    ) -> Result<Vec<SourceLedger>, ImportError> {
        let mut ledgers = Vec::new();
        for listed in record.ledgers.iter() {
            let id = listed.ledger;
            let index = stored.binary_search_by_key(&id, |info| info.ledger).ok();
            let length = index.map(|index| stored[index].last + 1).filter(|length| *length >= listed.entries);
            let length = length.ok_or_else(|| {
                ImportError::Damaged(format!("the log lacks all or part of ledger {id} of {name:?}"))
            })?;

            // Entries after the listed end of a closed ledger were never acknowledged.
            let entries = if listed.closed_at == 0 { length } else { listed.entries };
            let bytes = match listed.bytes {
                0 if entries > 0 => wait(ask(|done| self.log.payload_bytes(id, done)))?.unwrap_or(0),
                bytes => bytes,
            };
            ledgers.push(SourceLedger { group: name.to_owned(), id, epoch: record.epoch, entries, bytes });
        }
        Ok(ledgers)
    }

    fn walk_replaced(
        &self,
        name: &str,
        record: LedgerRecord,
        ledgers: &[SourceLedger],
        visit: &mut Visit<'_>,
    ) -> Result<(), ImportError> {
        // Without a ledger, the creation has failed, and a factory does not list the managed ledger either.
        if ledgers.is_empty() {
            return Ok(());
        }

        let mut all = Vec::new();
        for ledger in ledgers {
            self.read(ledger, READ_LIMITS, |_, entries| {
                all.extend(entries);
                Ok(())
            })?;
        }

        let values = self.conversion.replace(name, record.id, record.properties, &all);
        for (key, value) in values.map_err(ImportError::Unsupported)? {
            visit(Item::Value(key, value))?;
        }
        Ok(())
    }

    /// Visits the cursors of the managed ledger `name`, without the fences of its former owners.
    fn walk_cursors(&self, name: &str, id: u64, visit: &mut Visit<'_>) -> Result<(), ImportError> {
        let max_bytes = self.limits.cap_cursor_bytes(usize::MAX) - ACKS_RESERVE_BYTES;

        for pair in self.metadata.scan(cursor_key_prefix(id))? {
            let (key, value) = pair?;
            let Some((_, 0, cursor)) = parse_cursor_key(&key) else { continue };
            if value.first() > Some(&VERSION) {
                return Err(newer_format(&key));
            }

            let (mut head, inline_acks) = CursorHead::decode(&value).ok_or_else(|| invalid(&key))?;
            let mut acks = inline_acks.to_vec();
            for piece in 1..=head.pieces {
                let key = cursor_key(id, cursor, piece);
                acks.extend_from_slice(&self.metadata.get(&key)?.ok_or_else(|| invalid(&key))?);
            }
            count_acks(&acks).ok_or_else(|| invalid(&key))?;

            // The first owner would omit the excess, and those messages would be redelivered.
            if acks.len() > max_bytes {
                return Err(ImportError::Unsupported(format!(
                    "the acknowledgements of the subscription {cursor:?} of {name:?} take {} bytes, but the \
                     destination stores at most {max_bytes}; acknowledge or skip its oldest messages first",
                    acks.len()
                )));
            }

            self.conversion.adjust_cursor(&mut head.properties);
            visit_changes(head.build_changes((id, cursor), Expected::Any, &acks.into(), 0), visit)?;
        }
        Ok(())
    }

    /// Passes the entries of `ledger` to `sink` in batches, each with the ID of its first entry.
    pub(super) fn read(
        &self,
        ledger: &SourceLedger,
        limits: ReadLimits,
        mut sink: impl FnMut(i64, Vec<Bytes>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut next = 0;
        while next < ledger.entries {
            let first = next;
            let remaining = usize::try_from(ledger.entries - first).unwrap_or(usize::MAX);
            let limits = ReadLimits { entries: limits.entries.min(remaining), ..limits };

            let entries = wait(ask(|done| self.log.read(ledger.id, first, limits, done)))?;
            next += i64::try_from(entries.len()).expect("the size of a read is limited");
            sink(first, entries)?;
        }
        Ok(())
    }
}

fn is_application_key(key: &str) -> bool {
    let is_managed =
        parse_record_key(key).is_some() || key.starts_with(PAGE_PREFIX) || key.starts_with("cursors/");
    !is_managed && ![NEXT_LEDGER_KEY, PAIRING_KEY].contains(&key)
}

fn visit_changes(changes: Vec<Change>, visit: &mut Visit<'_>) -> Result<(), ImportError> {
    changes.into_iter().filter_map(|change| Some(Item::Value(change.key, change.value?))).try_for_each(visit)
}

fn invalid(key: &str) -> ImportError {
    ImportError::Damaged(format!("the metadata key {key:?} is missing or invalid"))
}

fn newer_format(key: &str) -> ImportError {
    ImportError::Unsupported(format!("the metadata key {key:?} has a newer format; upgrade Folio"))
}
