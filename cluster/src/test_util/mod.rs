//! In-memory engines for tests of several brokers that need no servers.
//!
//! ```
//! use folio_cluster::test_util::MemoryEngines;
//!
//! let engines = MemoryEngines::new();
//! let link = engines.link();
//! let cluster = link.connect()?;
//! let broker = folio_broker::Broker::builder().with_stores(cluster.log(), cluster.metadata())?;
//! link.set_etcd_reachable(false);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod dump;
mod import;
mod link;
mod memory_kv;
mod memory_objects;
mod observed;

use std::fmt;
use std::sync::Arc;

pub use self::link::Link;
#[cfg(test)]
pub(crate) use self::link::{Faults, Requests};
pub(crate) use self::memory_kv::MemoryKv;
pub(crate) use self::memory_objects::MemoryObjects;

/// An in-memory etcd and bucket. Clones share their contents.
#[derive(Clone, Default)]
pub struct MemoryEngines {
    pub(crate) kv: Arc<MemoryKv>,
    pub(crate) objects: Arc<MemoryObjects>,
}

impl MemoryEngines {
    /// Creates empty engines.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a new network path to the engines, for one broker.
    pub fn link(&self) -> Link {
        Link::new(Arc::clone(&self.kv) as _, Arc::clone(&self.objects) as _)
    }

    /// Returns the total size of the objects in the bucket.
    pub fn bucket_bytes(&self) -> usize {
        self.objects.contents().values().map(bytes::Bytes::len).sum()
    }
}

impl fmt::Debug for MemoryEngines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryEngines").finish_non_exhaustive()
    }
}
