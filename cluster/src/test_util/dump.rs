//! Saves and loads the contents of the in-memory engines, for tests of stored formats.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::{MemoryEngines, MemoryKv, MemoryObjects};
use crate::kv::KeyValue;

#[derive(Message)]
struct Dump {
    #[prost(message, repeated, tag = "1")]
    keys: Vec<Stored>,
    #[prost(btree_map = "string, bytes", tag = "2")]
    objects: BTreeMap<String, Bytes>,
}

#[derive(Message)]
struct Stored {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
    #[prost(int64, tag = "3")]
    revision: i64,
}

impl MemoryEngines {
    /// Returns all objects and keys, as they would be once all leases have expired.
    pub fn save(&self) -> Vec<u8> {
        let keys = self.kv.contents().into_iter().filter(|stored| stored.lease.is_none());
        let keys =
            keys.map(|KeyValue { key, value, revision, .. }| Stored { key, value, revision }).collect();
        Dump { keys, objects: self.objects.contents() }.encode_to_vec()
    }

    /// Creates engines from the result of [`save`](Self::save), or returns `None` if `saved` is not one.
    pub fn load(saved: &[u8]) -> Option<Self> {
        let Dump { keys, objects } = Dump::decode(saved).ok()?;
        let keys = keys.into_iter().map(|Stored { key, value, revision }| KeyValue {
            key,
            value,
            revision,
            lease: None,
        });
        Some(Self {
            kv: Arc::new(MemoryKv::with_contents(keys.collect())),
            objects: Arc::new(MemoryObjects::with_contents(objects)),
        })
    }
}
