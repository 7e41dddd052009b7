//! Checks and restores the link between a topic and its snapshots in a store that no broker has open.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use folio_ledger::{FILLER_PROPERTY, Properties};
use folio_wire::{Entry, Metadata};

use super::manifest::{NAME_PREFIX, name_prefix};
use super::{MANIFEST_PROPERTY, Manifest, Version};

/// The marker type of the entries that a repair puts in place of lost entries. Pulsar calls it unknown.
pub(crate) const FILLER_MARKER: i32 = 0;

/// Returns a topic's [filler](FILLER_PROPERTY) in hexadecimal: a marker that is not delivered or replicated.
pub(crate) fn filler() -> String {
    let mut metadata = Metadata::new("folio.repair", 0, 0);
    metadata.marker_type = Some(FILLER_MARKER);
    metadata.set_replicate_to(&["__local__"]);
    let entry = Entry::new(metadata, &[]).encode().unwrap_or_default();

    let mut text = String::new();
    for byte in entry {
        let _infallible = write!(text, "{byte:02x}");
    }
    text
}

/// The [compacted](crate::Topic::compact) snapshots of a store, for tools that inspect or repair it.
#[derive(Clone, Debug)]
pub struct StoredSnapshots(BTreeSet<String>);

impl StoredSnapshots {
    /// Finds the snapshots among the names of a store's managed ledgers.
    pub fn new(names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let names = names.into_iter().filter(|name| name.as_ref().starts_with(NAME_PREFIX));
        Self(names.map(|name| name.as_ref().to_owned()).collect())
    }

    /// Returns the topic of the snapshot `name`. A topic name of more than 400 bytes is shortened.
    pub fn topic_of(name: &str) -> Option<&str> {
        let (topic, _version) = name.strip_prefix(NAME_PREFIX)?.rsplit_once('/')?;
        Some(topic)
    }

    /// Returns the names of the snapshots of `topic`.
    #[doc(hidden)]
    pub fn names(&self, topic: &str) -> Vec<String> {
        let prefix = name_prefix(topic);
        self.versions(topic).into_iter().map(|version| format!("{prefix}{version}")).collect()
    }

    /// Returns the name that the snapshot `name` would have if it belonged to `topic`.
    #[doc(hidden)]
    pub fn renamed(name: &str, topic: &str) -> String {
        let version = name.rsplit('/').next().unwrap_or_default();
        format!("{}{version}", name_prefix(topic))
    }

    /// Returns the property that makes a topic forget which snapshot is current, and adopt its newest complete one.
    ///
    /// If one `is_required`, compacted reads fail without it.
    #[doc(hidden)]
    pub fn reset_property(is_required: bool) -> (&'static str, String) {
        (MANIFEST_PROPERTY, Manifest { is_required, is_repaired: true, ..Manifest::default() }.to_string())
    }

    fn versions(&self, topic: &str) -> Vec<Version> {
        let prefix = name_prefix(topic);
        let names = self.0.range(prefix.clone()..).map_while(|name| name.strip_prefix(&prefix));
        names.filter_map(Version::parse).collect()
    }

    /// Returns `true` if `topic`, whose managed ledger has `properties`, needs a snapshot that the store lacks.
    pub fn is_missing(&self, topic: &str, properties: &Properties) -> bool {
        let Some(manifest) = Manifest::stored(properties) else { return false };
        let named = manifest.named.map(|summary| summary.version);
        if named.is_none() && !manifest.is_required {
            return false;
        }

        let is_usable = |version: Version| version >= manifest.floor || Some(version) == named;
        !self.versions(topic).into_iter().any(is_usable)
    }

    /// Returns the properties that a repair must give `topic`, so that it serves what is intact of its snapshot.
    ///
    /// If `properties` have no manifest but `may_be_lost`, the topic adopts its newest complete snapshot.
    pub fn repaired_properties(&self, topic: &str, properties: &Properties, may_be_lost: bool) -> Properties {
        let manifest = match Manifest::stored(properties) {
            Some(manifest) => manifest,
            // The default floor accepts every version.
            None if may_be_lost && !self.versions(topic).is_empty() => {
                Manifest { is_required: true, ..Manifest::default() }
            }
            None => return Properties::new(),
        };

        let repaired = Manifest { is_repaired: true, ..manifest };
        Properties::from([
            (MANIFEST_PROPERTY.to_owned(), repaired.to_string()),
            (FILLER_PROPERTY.to_owned(), filler()),
        ])
    }
}
