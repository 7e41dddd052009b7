//! The names of a topic's snapshots, and the property that says which one is current.

use std::fmt;

use folio_ledger::{Position, Properties};

use crate::util::hash::murmur3_32;

/// The topic property that holds the [`Manifest`]. It is missing or empty if the topic does not use compaction.
pub(crate) const MANIFEST_PROPERTY: &str = "folio.compaction";
pub(super) const NAME_PREFIX: &str = "folio://compacted/";
/// The length up to which a topic's name is part of its snapshots' names in full.
const MAX_LABEL_BYTES: usize = 400;

/// The position of a message's entry, and the message's index if the entry is a batch.
pub(crate) type MessageId = (Position, Option<u32>);

/// Returns the start of the names of the snapshots of `topic`. The [`Version`] follows it.
pub(crate) fn name_prefix(topic: &str) -> String {
    if topic.len() <= MAX_LABEL_BYTES {
        return format!("{NAME_PREFIX}{topic}/");
    }

    // The shortened name exceeds `MAX_LABEL_BYTES`, so it cannot equal a name that is used in full.
    let length = (MAX_LABEL_BYTES..topic.len()).find(|index| topic.is_char_boundary(*index));
    let (start, rest) = topic.split_at(length.unwrap_or(topic.len()));
    let hashes = [topic, rest].map(|text| murmur3_32(text.as_bytes()));
    format!("{NAME_PREFIX}{start}#{:08x}{:08x}/", hashes[0], hashes[1])
}

/// Identifies a snapshot by the epoch of the topic's owner, and the number of the pass that wrote it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    pub(crate) epoch: u64,
    pub(crate) pass: u64,
}

impl Version {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (epoch, pass) = text.split_once('.')?;
        Some(Self { epoch: epoch.parse().ok()?, pass: pass.parse().ok()? })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.pass)
    }
}

/// Describes a complete snapshot. It is stored in the snapshot's last block, and in the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) version: Version,
    /// The position after the last compacted entry.
    pub(crate) horizon: Position,
    /// The position of the first entry that the topic ever had, or `EARLIEST` if that is unknown.
    pub(crate) origin: Position,
    /// The last complete message that is not hidden.
    pub(crate) last_value: Option<MessageId>,
    /// The last complete message.
    pub(crate) last_message: Option<MessageId>,
    /// The position of the first chunk whose message is incomplete at the horizon.
    pub(crate) first_unfinished: Option<Position>,
    /// The number of blocks, including the last one.
    pub(crate) blocks: u64,
    /// The number of entries with at least one message that is not hidden.
    pub(crate) entries: u64,
    /// The number of messages that are not hidden.
    pub(crate) messages: u64,
    /// The number of entries whose keys are unknown.
    pub(crate) opaque: u64,
}

fn parse_id(text: &str) -> Option<MessageId> {
    match text.split_once('/') {
        Some((position, index)) => Some((position.parse().ok()?, Some(index.parse().ok()?))),
        None => Some((text.parse().ok()?, None)),
    }
}

fn id_text(id: Option<MessageId>) -> String {
    match id {
        Some((position, Some(index))) => format!("{position}/{index}"),
        Some((position, None)) => position.to_string(),
        None => "-".to_owned(),
    }
}

impl Summary {
    pub(crate) fn empty(version: Version, horizon: Position, origin: Position) -> Self {
        Self {
            version,
            horizon,
            origin,
            last_value: None,
            last_message: None,
            first_unfinished: None,
            blocks: 0,
            entries: 0,
            messages: 0,
            opaque: 0,
        }
    }

    /// Parses the comma-separated form that `Display` writes. Ignores additional fields at the end.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let fields: Vec<_> = text.split(',').collect();
        let [version, horizon, origin, value, message, unfinished, blocks, entries, messages, opaque] =
            *fields.first_chunk()?;

        let optional = |text| if text == "-" { Some(None) } else { parse_id(text).map(Some) };
        Some(Self {
            version: Version::parse(version)?,
            horizon: horizon.parse().ok()?,
            origin: origin.parse().ok()?,
            last_value: optional(value)?,
            last_message: optional(message)?,
            first_unfinished: optional(unfinished)?.map(|(position, _)| position),
            blocks: blocks.parse().ok()?,
            entries: entries.parse().ok()?,
            messages: messages.parse().ok()?,
            opaque: opaque.parse().ok()?,
        })
    }

    /// Returns the last complete message that a consumer receives.
    pub(crate) fn last(&self, skips_hidden: bool) -> Option<MessageId> {
        if skips_hidden { self.last_value } else { self.last_message }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { version, horizon, origin, blocks, entries, messages, opaque, .. } = self;
        let unfinished = self.first_unfinished.map(|position| (position, None));
        let ids = [self.last_value, self.last_message, unfinished].map(id_text).join(",");
        write!(f, "{version},{horizon},{origin},{ids},{blocks},{entries},{messages},{opaque}")
    }
}

/// The stored state of a topic's compaction.
///
/// The current snapshot is the newest complete snapshot from `floor` on, or else the `named` snapshot. A
/// former owner of the topic fails to store a manifest, so it deletes nothing that its successor reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The version below which all snapshots except the named snapshot are garbage.
    pub(crate) floor: Version,
    /// The summary of the last committed snapshot.
    pub(crate) named: Option<Summary>,
    /// Whether there must be a snapshot, although none is named.
    pub(crate) is_required: bool,
    /// Whether a repair has reported any lost blocks of the snapshot, so that the remaining blocks may be read.
    pub(crate) is_repaired: bool,
}

impl Manifest {
    /// Returns the manifest in a topic's `properties`, or `None` if the topic does not use compaction.
    pub(crate) fn stored(properties: &Properties) -> Option<Self> {
        let text = properties.get(MANIFEST_PROPERTY).filter(|text| !text.is_empty())?;

        // An undecodable manifest requires a snapshot but accepts none, so that compacted reads fail.
        let floor = Version { epoch: u64::MAX, pass: 0 };
        Some(Self::parse(text).unwrap_or(Self { floor, is_required: true, ..Self::default() }))
    }

    fn parse(text: &str) -> Option<Self> {
        let words: Vec<_> = text.split(' ').collect();
        let ["1", floor, named, ref flags @ ..] = words[..] else { return None };

        Some(Self {
            floor: Version::parse(floor)?,
            named: if named == "-" { None } else { Some(Summary::parse(named)?) },
            is_required: flags.contains(&"required"),
            is_repaired: flags.contains(&"repaired"),
        })
    }
}

impl fmt::Display for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.named.map_or_else(|| "-".to_owned(), |summary| summary.to_string());
        write!(f, "1 {} {named}", self.floor)?;

        if self.is_required {
            f.write_str(" required")?;
        }
        if self.is_repaired {
            f.write_str(" repaired")?;
        }
        Ok(())
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    fn stored(text: &str) -> Option<Manifest> {
        Manifest::stored(&Properties::from([(MANIFEST_PROPERTY.to_owned(), text.to_owned())]))
    }

    #[test]
    fn stored_form_is_stable() {
        for text in ["1 7.0 -", "1 0.0 - required", "1 7.3 7.2,6:10,-1:-1,5:1/3,6:9,-,2,4,5,0 repaired"] {
            assert_eq!(stored(text).unwrap().to_string(), text);
        }
        assert_eq!(stored(""), None);
    }

    #[test]
    fn undecodable_manifest_requires_a_snapshot_and_accepts_none() {
        for text in ["2 7.0 -", "1 7 -", "1 7.3 7.2,6:10"] {
            let manifest = stored(text).unwrap();
            assert!(manifest.is_required && manifest.named.is_none() && manifest.floor.epoch == u64::MAX);
        }
    }

    #[test]
    fn long_topic_names_have_distinct_prefixes_that_leave_room_for_a_version() {
        let names = ["a", "b"].map(|end| name_prefix(&("é".repeat(249) + end)));
        assert_ne!(names[0], names[1]);
        let longest = Version { epoch: u64::MAX, pass: u64::MAX };
        assert!(format!("{}{longest}", names[0]).len() <= folio_ledger::MAX_NAME_BYTES);
    }
}
