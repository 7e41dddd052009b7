//! Records in the bucket which of a writer's ledgers have been deleted.
//!
//! A repair from older metadata needs this to tell the remains of a deleted ledger from a damaged one, and its
//! debris from a newer ledger. The set may lack tags, because collectors overwrite each other's additions, but has no
//! wrong ones.

use roaring::RoaringTreemap;

use super::Log;
use super::names::WriterId;
use super::reader::Fault;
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

    /// Returns the stored tags. The object is a portable roaring bitmap with a checksum.
    pub(super) async fn load(log: &Log, writer: WriterId) -> Result<RoaringTreemap, ObjectError> {
        let stored = match log.reader.download(&writer.deleted_object(), WHOLE).await {
            Err(Fault::Failed(_, cause)) => return Err(ObjectError::Failed(cause)),
            stored => stored.unwrap_or_default(),
        };
        Ok(checked(&stored).and_then(|tags| RoaringTreemap::deserialize_from(tags).ok()).unwrap_or_default())
    }

    pub(super) async fn store(&mut self, log: &Log, writer: WriterId) -> Result<(), ObjectError> {
        if self.is_empty() {
            return Ok(());
        }
        let stored = Self::load(log, writer).await?;
        if !self.0.is_subset(&stored) {
            let (mut tags, mut encoded) = (stored | &self.0, Vec::new());
            tags.optimize();
            tags.serialize_into(&mut encoded).expect("writing to a vector cannot fail");
            log.objects.put(&writer.deleted_object(), with_checksum(&encoded)).await?;
        }
        self.0.clear();
        Ok(())
    }
}
