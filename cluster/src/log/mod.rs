//! SKELETON

mod options;

use std::sync::Arc;

use folio_ledger::storage::MemoryStorage;

pub(crate) use self::options::LogOptions;

pub(crate) struct Log;
pub(crate) struct ObjectLog;

#[allow(clippy::all, clippy::pedantic, reason = "SKELETON")]
impl Log {
    pub(crate) fn start(
        _: &tokio::runtime::Handle,
        _: Arc<dyn crate::kv::Kv>,
        _: Arc<dyn crate::objects::Objects>,
        _: LogOptions,
    ) -> Arc<Self> {
        Arc::new(Self)
    }

    pub(crate) async fn close(&self) -> Result<(), crate::Error> {
        Ok(())
    }
}

#[allow(clippy::all, clippy::pedantic, reason = "SKELETON")]
impl ObjectLog {
    pub(crate) fn new(_: Arc<Log>, _: Arc<crate::cluster::Threads>) -> MemoryStorage {
        MemoryStorage::new()
    }
}
