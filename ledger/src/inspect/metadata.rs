//! Reads the metadata of an inspected store, one managed ledger at a time.

use std::io;
use std::path::Path;

use bytes::Bytes;

use crate::catalog::Catalog;
use crate::cursor::{CURSOR_PREFIX, cursor_key_prefix, parse_cursor_key};
use crate::managed::{LedgerRecord, NEXT_LEDGER_KEY, PAIRING_KEY, Pairing, record_key};
use crate::storage::{METADATA_FILE, MetadataReader, MetadataReport, OpenError, RedbMetadata, StoreError};

pub(super) enum CheckedMetadata {
    Sound(Box<MetadataReader>),
    /// Lookups in a damaged file are unreliable, so all values that can be found are in memory.
    Salvaged(Box<Catalog>),
}

type Values = Vec<(String, Bytes)>;

fn decode(values: Values) -> Catalog {
    Catalog::decode(MetadataReport::default(), values.into_iter().map(|(key, value)| (key, Some(value))))
}

/// Returns the pages and the cursors of a managed ledger.
fn read_dependents(reader: &MetadataReader, record: &LedgerRecord) -> Result<Values, StoreError> {
    let mut values: Values = reader.scan(cursor_key_prefix(record.id))?.collect::<Result<_, _>>()?;
    for key in record.ledgers.page_keys(record.id) {
        let Some(page) = reader.get(&key)? else { break };
        values.push((key, page));
    }
    Ok(values)
}

/// Returns the cursors whose managed ledgers are not among the sorted `ids`.
fn read_other_cursors(reader: &MetadataReader, ids: &[u64]) -> Result<Values, StoreError> {
    let mut values = Values::new();
    for pair in reader.scan(CURSOR_PREFIX.to_owned())? {
        let (key, value) = pair?;
        if parse_cursor_key(&key).is_some_and(|(id, ..)| ids.binary_search(&id).is_err()) {
            values.push((key, value));
        }
    }
    Ok(values)
}

impl CheckedMetadata {
    /// Checks the metadata file in `directory`, if there is one. The [parts](Self::visit_parts) can add to its report.
    pub(super) fn open(directory: &Path) -> Result<Option<(Self, MetadataReport)>, OpenError> {
        if let Ok(report) = RedbMetadata::check(directory.join(METADATA_FILE))
            && report.damages.is_empty()
            && let Ok(reader) = MetadataReader::open(directory)
        {
            return Ok(Some((Self::Sound(Box::new(reader)), report)));
        }

        // This also tells a missing or unreadable file from a damaged one.
        let Some(mut catalog) = Catalog::read(directory)? else { return Ok(None) };
        let report = std::mem::take(&mut catalog.report);
        Ok(Some((Self::Salvaged(Box::new(catalog)), report)))
    }

    pub(super) fn pairing(&self) -> io::Result<Option<Pairing>> {
        Ok(match self {
            Self::Sound(reader) => {
                reader.get(PAIRING_KEY).map_err(io::Error::other)?.as_deref().and_then(Pairing::decode)
            }
            Self::Salvaged(catalog) => catalog.pairing,
        })
    }

    /// Returns the [first ledger ID](Pairing::first_unknown_ledger) that metadata with this `pairing` cannot know.
    pub(super) fn first_unknown_ledger(&self, pairing: Pairing) -> io::Result<i64> {
        let next_id = match self {
            Self::Sound(reader) => reader.get(NEXT_LEDGER_KEY).map_err(io::Error::other)?,
            Self::Salvaged(catalog) => catalog.other_values.get(NEXT_LEDGER_KEY).cloned().flatten(),
        };
        Ok(pairing.first_unknown_ledger(next_id.as_deref()))
    }

    pub(super) fn has_record(&self, name: &str) -> io::Result<bool> {
        Ok(match self {
            Self::Sound(reader) => reader.get(&record_key(name)).map_err(io::Error::other)?.is_some(),
            Self::Salvaged(catalog) => catalog.records.contains_key(name),
        })
    }

    /// Visits all records in the order of their names, and all cursors. A cursor is in the same part as its record.
    pub(super) fn visit_parts(&self, visit: &mut dyn FnMut(&Catalog) -> io::Result<()>) -> io::Result<()> {
        let reader = match self {
            Self::Sound(reader) => reader,
            Self::Salvaged(catalog) => return visit(catalog),
        };

        let mut ids = Vec::new();
        for pair in reader.scan(record_key("")).map_err(io::Error::other)? {
            let (key, value) = pair.map_err(io::Error::other)?;
            let mut values = Values::new();
            if let Ok(record) = LedgerRecord::decode(&value) {
                ids.push(record.id);
                values = read_dependents(reader, &record).map_err(io::Error::other)?;
            }

            values.push((key, value));
            visit(&decode(values))?;
        }

        ids.sort_unstable();
        visit(&decode(read_other_cursors(reader, &ids).map_err(io::Error::other)?))
    }
}
