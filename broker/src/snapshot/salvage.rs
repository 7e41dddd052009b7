//! Checks and restores the link between a topic and its snapshots in a store that no broker has open.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use folio_ledger::{FILLER_PROPERTY, Properties};
use folio_wire::{Entry, Metadata};

use super::manifest::name_prefix;
use super::{MANIFEST_PROPERTY, Manifest, Version};

/// The marker type, which Pulsar calls unknown, of the entries that stand in for lost ones.
pub(crate) const FILLER_MARKER: i32 = 0;

/// Returns the [filler](FILLER_PROPERTY) of a compacted topic: a marker, which is neither delivered nor replicated.
pub(crate) fn filler() -> String {
    let mut metadata = Metadata::new("folio.repair", 0, 0);
    metadata.marker_type = Some(FILLER_MARKER);
    metadata.set_replicate_to(&["__local__"]);
    let entry = Entry::new(metadata, &[]).encode().unwrap_or_default();
    entry.iter().fold(String::new(), |mut text, byte| {
        let _infallible = write!(text, "{byte:02x}");
        text
    })
}

/// The [compacted](crate::Topic::compact) snapshots of a store, for tools that inspect or repair it.
#[derive(Clone, Debug)]
pub struct StoredSnapshots(BTreeSet<String>);

impl StoredSnapshots {
    /// Finds the snapshots among the names of a store's managed ledgers.
    pub fn new(names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let names = names.into_iter().filter(|name| name.as_ref().starts_with(super::manifest::NAME_PREFIX));
        Self(names.map(|name| name.as_ref().to_owned()).collect())
    }

    /// Returns the topic whose snapshot has the name `name`, or its start if that is longer than 400 bytes.
    pub fn topic_of(name: &str) -> Option<&str> {
        Some(name.strip_prefix(super::manifest::NAME_PREFIX)?.rsplit_once('/')?.0)
    }

    fn versions(&self, topic: &str) -> Vec<Version> {
        let prefix = name_prefix(topic);
        let names = self.0.range(prefix.clone()..).map_while(|name| name.strip_prefix(&prefix));
        names.filter_map(Version::parse).collect()
    }

    /// Returns `true` if `topic`, whose managed ledger has `properties`, needs a snapshot that the store lacks.
    pub fn is_missing(&self, topic: &str, properties: &Properties) -> bool {
        Manifest::stored(properties).is_some_and(|Manifest { floor, named, is_required, .. }| {
            let named = named.map(|summary| summary.version);
            let is_usable = |version: Version| version >= floor || Some(version) == named;
            (named.is_some() || is_required) && !self.versions(topic).into_iter().any(is_usable)
        })
    }

    /// Returns the properties that a repair must give `topic`, so that it serves what is intact of its snapshot.
    ///
    /// If its `properties` may be outdated or lost, it gets the newest complete snapshot that has its name.
    pub fn repaired_properties(&self, topic: &str, properties: &Properties, may_be_lost: bool) -> Properties {
        let required = Manifest { is_required: true, ..Manifest::default() };
        let found = || (may_be_lost && !self.versions(topic).is_empty()).then_some(required);
        let Some(manifest) = Manifest::stored(properties).or_else(found) else { return Properties::new() };
        let manifest = Manifest { is_repaired: true, ..manifest }.to_string();
        [(MANIFEST_PROPERTY, manifest), (FILLER_PROPERTY, filler())]
            .map(|(name, text)| (name.to_owned(), text))
            .into()
    }
}
