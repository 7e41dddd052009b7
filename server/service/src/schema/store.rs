//! Stores a topic's schemas on a single server, as a managed ledger. docs/internals/formats.md describes the format.
//!
//! The ledger is open only during a call. All calls block, so they run on the registry's own threads.

use std::ops::Range;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use folio_broker::ledger::{
    LedgerFactory, LedgerOpenError, LedgerOptions, ManagedLedger, Position, Promises, Properties, wait,
};

use super::definition::{Definition, Type};
use super::{Error, now_ms};

/// The start of the name of each ledger. The topic's full name follows.
pub(super) const PREFIX: &str = "folio://schema/";
/// The property that counts the versions, so that the loss of the last entry is detected.
const NEXT_VERSION: &str = "nextVersion";

const MAX_TRUNCATIONS: u32 = 1_000;
const TRUNCATION_PAUSE: Duration = Duration::from_millis(10);

const FORMAT: u8 = 1;
const SCHEMA: u8 = 0;
const DELETION: u8 = 1;

/// A version of a topic's schema, or the deletion of all earlier versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) version: u64,
    /// When it was stored, in milliseconds since the Unix epoch.
    pub(super) timestamp: u64,
    /// `None` for a deletion.
    pub(super) definition: Option<Definition>,
}

/// The entries of a history, while it is being read.
#[derive(Default)]
pub(super) struct Entries {
    /// The entries that could be decoded, by ascending version.
    pub(super) decoded: Vec<Entry>,
    /// Whether an entry after the last deletion is malformed or has a newer format. An earlier one counts as lost.
    pub(super) has_unreadable: bool,
}

impl Entries {
    /// Adds the next stored entry, which is `None` if it could not be decoded.
    pub(super) fn push(&mut self, entry: Option<Entry>) {
        let Some(entry) = entry else {
            self.has_unreadable = true;
            return;
        };
        if entry.definition.is_none() {
            self.has_unreadable = false;
        }

        // A repair can bring back an entry whose append failed, and whose version was used again.
        self.decoded.truncate(self.decoded.partition_point(|earlier| earlier.version < entry.version));
        self.decoded.push(entry);
    }

    /// Returns the version after the last decoded entry.
    pub(super) fn next_version(&self) -> u64 {
        self.decoded.last().map_or(0, |last| last.version + 1)
    }
}

impl Entry {
    /// Returns the entry that deletes the versions before `version`.
    pub(super) fn deletion(version: u64) -> Self {
        Self { version, timestamp: now_ms(), definition: None }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = vec![FORMAT, if self.definition.is_some() { SCHEMA } else { DELETION }];
        bytes.put_u64(self.version);
        bytes.put_u64(self.timestamp);
        if let Some(definition) = &self.definition {
            bytes.put_i32(definition.kind.0);
            let properties = definition.properties.iter().flat_map(<[_; 2]>::from);
            for part in [&definition.data].into_iter().chain(properties) {
                bytes.put_u32(part.len().try_into().expect("the size of a schema is limited"));
                bytes.put_slice(part);
            }
        }
        bytes.into()
    }

    /// Returns `None` if the entry is malformed, or has a newer format.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        fn part(bytes: &mut &[u8]) -> Option<Vec<u8>> {
            let length = bytes.try_get_u32().ok()?.try_into().ok()?;
            Some(bytes.split_off(..length)?.to_vec())
        }
        let (&[FORMAT, kind], mut rest) = bytes.split_first_chunk()? else { return None };
        let (version, timestamp) = (rest.try_get_i64().ok()?.try_into().ok()?, rest.try_get_u64().ok()?);
        if kind != SCHEMA {
            return (kind == DELETION && rest.is_empty()).then_some(Self {
                version,
                timestamp,
                definition: None,
            });
        }
        let (kind, data) = (Type(rest.try_get_i32().ok()?), part(&mut rest)?);
        let mut definition = Definition { kind, data, ..Definition::default() };
        while !rest.is_empty() {
            definition.properties.insert(part(&mut rest)?, part(&mut rest)?);
        }
        Some(Self { version, timestamp, definition: Some(definition) })
    }
}

/// Where the new entries of a history are stored.
pub(super) trait Append {
    /// Appends `entry`, and returns when it is durable. After an error, it may or may not be stored.
    fn append(&self, entry: &Entry) -> Result<(), Error>;

    /// Appends `deletion`, and drops all entries before it. After an error, some or all of them may remain.
    fn restart_at(&self, deletion: &Entry) -> Result<(), Error>;
}

/// The stored schemas of one topic.
pub(super) struct Store<'a> {
    pub(super) factory: &'a LedgerFactory,
    /// The topic's full name.
    pub(super) topic: &'a str,
}

pub(super) fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::Unavailable(error.to_string())
}

impl Store<'_> {
    fn damaged(&self, cause: impl std::fmt::Display) -> Error {
        tracing::warn!(topic = self.topic, error = %cause, "stored schemas cannot be read");
        Error::Damaged(format!("the schemas of {} cannot be read: {cause}; run `folio inspect`", self.topic))
    }

    /// Calls `action` with the open ledger. Returns `None` if the ledger is missing and `create` is not set.
    fn with_ledger<T>(
        &self,
        create: bool,
        action: impl FnOnce(&ManagedLedger) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let options =
            LedgerOptions { retention_time: None, retention_bytes: None, create, ..Default::default() };
        let name = format!("{PREFIX}{}", self.topic);
        let ledger = match wait(self.factory.open_with(&name, options, Promises)) {
            Ok(ledger) => ledger,
            Err(LedgerOpenError::NotFound) => return Ok(None),
            Err(error @ (LedgerOpenError::Shut | LedgerOpenError::AlreadyOpen)) => {
                return Err(unavailable(error));
            }
            Err(error) if error.is_retryable() => return Err(unavailable(error)),
            Err(error) => return Err(self.damaged(error)),
        };
        let result = action(&ledger);
        // After a failure to close, the next open recovers the ledger.
        let _closed = wait(ledger.close());
        result.map(Some)
    }

    fn read_entries(&self, ledger: &ManagedLedger) -> Result<Entries, Error> {
        let mut entries = Entries::default();
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        while ledger.contains(ledger.valid_from(cursor.position())) {
            let read = wait(cursor.try_next_entries(16));
            let read =
                read.map_err(
                    |error| if error.is_retryable() { unavailable(error) } else { self.damaged(error) },
                )?;
            for stored in read {
                entries.push(Entry::decode(&stored.payload));
            }
        }
        Ok(entries)
    }

    /// Returns the entries by ascending version, and the first version that has never been used.
    pub(super) fn load(&self) -> Result<(Vec<Entry>, u64), Error> {
        let loaded = self.with_ledger(false, |ledger| {
            let entries = self.read_entries(ledger)?;
            if entries.has_unreadable {
                return Err(self.damaged("an entry is malformed or has a newer format"));
            }

            // Without the count, the number of a lost version could be given to another schema.
            let counted = counted_versions(&ledger.properties())
                .ok_or_else(|| self.damaged("the count of versions is malformed"))?;
            let next = entries.next_version();
            if counted < next {
                // The server stopped between an append and its count, or a repair lost the properties.
                set_next_version(ledger, next)?;
            }
            Ok((entries.decoded, next.max(counted)))
        });
        Ok(loaded?.unwrap_or_default())
    }

    /// Appends a deletion to a history that cannot be loaded, after the last version that is known.
    pub(super) fn delete_unreadable(&self) -> Result<(), Error> {
        let deleted =
            self.with_ledger(false, |ledger| append_to(ledger, &Entry::deletion(self.next_version(ledger)?)));
        deleted.map(drop)
    }

    /// Raises the count of versions to at least `count`. Returns the versions that this adds, which are lost.
    pub(super) fn raise_count(&self, count: u64) -> Result<Range<u64>, Error> {
        let added = self.with_ledger(true, |ledger| {
            let next = self.next_version(ledger)?;
            if next < count {
                set_next_version(ledger, count)?;
            }
            Ok(next..count)
        });
        Ok(added?.unwrap_or_default())
    }

    /// Returns the version after the last one that is known, even if the history cannot be loaded.
    fn next_version(&self, ledger: &ManagedLedger) -> Result<u64, Error> {
        let counted = counted_versions(&ledger.properties()).unwrap_or(0);
        Ok(self.read_entries(ledger)?.next_version().max(counted))
    }

    /// Deletes the ledger without reading its entries.
    pub(super) fn delete(&self) -> Result<(), Error> {
        self.with_ledger(false, |ledger| wait(ledger.delete()).map_err(unavailable)).map(drop)
    }
}

impl Append for Store<'_> {
    fn append(&self, entry: &Entry) -> Result<(), Error> {
        let appended = self.with_ledger(true, |ledger| append_to(ledger, entry))?;
        appended.ok_or_else(|| unavailable("the ledger was not created"))
    }

    fn restart_at(&self, deletion: &Entry) -> Result<(), Error> {
        let restarted = self.with_ledger(true, |ledger| {
            // The open has started a new ledger, so the truncations leave only this entry.
            append_to(ledger, deletion)?;

            // A truncation takes a limited number of ledgers, including those that are still being deleted.
            for _ in 0..MAX_TRUNCATIONS {
                wait(ledger.truncate()).map_err(unavailable)?;
                let statistics = ledger.statistics();
                if statistics.entries == 1 || statistics.rescued_entries > 0 {
                    return Ok(());
                }
                #[expect(
                    clippy::disallowed_methods,
                    reason = "the registry has its own threads, which may block"
                )]
                std::thread::sleep(TRUNCATION_PAUSE);
            }
            Err(unavailable("the deleted versions have not been dropped yet"))
        });
        restarted.map(drop)
    }
}

fn append_to(ledger: &ManagedLedger, entry: &Entry) -> Result<(), Error> {
    wait(ledger.append_future(entry.encode())).map_err(unavailable)?;
    set_next_version(ledger, entry.version + 1)
}

/// Returns the count of versions in a ledger's `properties`, or `None` if it is malformed.
pub(super) fn counted_versions(properties: &Properties) -> Option<u64> {
    properties.get(NEXT_VERSION).map_or(Some(0), |text| text.parse().ok())
}

fn set_next_version(ledger: &ManagedLedger, next: u64) -> Result<(), Error> {
    wait(ledger.set_property(NEXT_VERSION, &next.to_string())).map_err(unavailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_stable() {
        let properties = [(b"k".to_vec(), b"vw".to_vec())].into();
        let definition = Some(Definition { kind: Type(4), data: b"\"int\"".to_vec(), properties });
        let head = b"\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\x01\x03";
        let schema = [b"\x01\0", &head[..], b"\0\0\0\x04\0\0\0\x05\"int\"\0\0\0\x01k\0\0\0\x02vw"].concat();
        for (definition, bytes) in [(definition, schema), (None, [b"\x01\x01", &head[..]].concat())] {
            let entry = Entry { version: 2, timestamp: 259, definition };
            assert_eq!(entry.encode(), bytes);
            assert_eq!(Entry::decode(&bytes), Some(entry));
            assert_eq!(Entry::decode(&bytes[..bytes.len() - 1]), None);
            assert_eq!(Entry::decode(&[&bytes[..], b"\0"].concat()), None);
            assert_eq!(Entry::decode(&[b"\x02", &bytes[1..]].concat()), None);
        }
    }
}
