//! Records in the bucket which of a writer's ledgers and spans have been deleted.
//!
//! A repair from older metadata needs this to tell the remains of a deleted ledger from a damaged one, its debris from
//! a newer ledger, and a collected span from a lost one. A set may lack numbers, because collectors overwrite each
//! other's additions, but has no wrong ones.

use roaring::RoaringTreemap;

use super::Log;
use super::names::WriterId;
use super::reader::{Fault, Reader};
use crate::objects::{ObjectError, WHOLE, checked, with_checksum};

/// The tags that have not been stored yet.
#[derive(Default)]
pub(super) struct DeletedTags(RoaringTreemap);

impl DeletedTags {
    pub(super) fn insert(&mut self, tag: u64) {
        self.0.insert(tag);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the stored tags.
    pub(super) async fn load(log: &Log, writer: WriterId) -> Result<RoaringTreemap, ObjectError> {
        load_set(&log.reader, &writer.deleted_object()).await
    }

    pub(super) async fn store(&mut self, log: &Log, writer: WriterId) -> Result<(), ObjectError> {
        add_to_set(log, &writer.deleted_object(), &self.0).await?;
        self.0.clear();
        Ok(())
    }
}

/// The spans that one collector has found to be garbage. It stores all each time, in case some were overwritten.
#[derive(Default)]
pub(super) struct CollectedSpans(RoaringTreemap);

impl CollectedSpans {
    /// Returns the stored spans.
    pub(super) async fn load(reader: &Reader, writer: WriterId) -> Result<RoaringTreemap, ObjectError> {
        load_set(reader, &writer.collected_object()).await
    }

    pub(super) fn insert(&mut self, span: u64) {
        self.0.insert(span);
    }

    pub(super) async fn store(&self, log: &Log, writer: WriterId) -> Result<(), ObjectError> {
        add_to_set(log, &writer.collected_object(), &self.0).await
    }
}

/// Reads a portable roaring bitmap with a checksum. A missing or damaged object counts as empty.
async fn load_set(reader: &Reader, object: &str) -> Result<RoaringTreemap, ObjectError> {
    let stored = match reader.download(object, WHOLE).await {
        Err(Fault::Failed(_, cause)) => return Err(ObjectError::Failed(cause)),
        stored => stored.unwrap_or_default(),
    };
    Ok(checked(&stored).and_then(|set| RoaringTreemap::deserialize_from(set).ok()).unwrap_or_default())
}

async fn add_to_set(log: &Log, object: &str, numbers: &RoaringTreemap) -> Result<(), ObjectError> {
    if numbers.is_empty() {
        return Ok(());
    }
    let stored = load_set(&log.reader, object).await?;
    if numbers.is_subset(&stored) {
        return Ok(());
    }

    let mut set = stored | numbers;
    set.optimize();
    let mut encoded = Vec::new();
    set.serialize_into(&mut encoded).expect("writing to a vector cannot fail");
    log.objects.put(object, with_checksum(&encoded)).await
}
