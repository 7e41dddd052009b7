//! Records in the bucket that a writer has been retired.
//!
//! etcd forgets a retired writer. A replica of the bucket that receives no deletions still has its objects, and a
//! repair would take them for those of a writer that is newer than etcd. But that replica also has the tombstone.

use prost::Message;

use super::Log;
use super::names::WriterId;
use super::reader::Fault;
use super::uncommitted::if_intact;
use crate::objects::{ObjectError, WHOLE, checked, with_checksum};

#[derive(Clone, Copy, Message)]
pub(super) struct Tombstone {
    /// The objects below this number are garbage.
    #[prost(uint64, tag = "1")]
    pub(super) head: u64,
    /// When the writer was retired.
    #[prost(uint64, tag = "2")]
    pub(super) unix_seconds: u64,
}

impl Tombstone {
    /// Returns the tombstone of `writer`, unless it is missing or damaged.
    pub(super) async fn load(log: &Log, writer: WriterId) -> Result<Option<Self>, Fault> {
        let stored = if_intact(log.reader.download(&writer.tombstone_object(), WHOLE).await)?;
        Ok(stored.and_then(|stored| Self::decode(checked(&stored)?).ok()))
    }

    pub(super) async fn store(self, log: &Log, writer: WriterId) -> Result<(), ObjectError> {
        log.objects.put(&writer.tombstone_object(), with_checksum(&self.encode_to_vec())).await
    }
}
