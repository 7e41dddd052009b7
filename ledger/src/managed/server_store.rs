//! Recognizes a server's store, in which only the server may trim.
//!
//! A server takes the retention of a topic from its namespace and from its own settings. No library knows those.

use folio_log::storage::ask;
use folio_sync::Mutex;

use super::factory::LedgerFactory;
use crate::storage::{Change, Expected, StoreError};

/// The metadata key that a server leaves in its store. Its value is empty.
const MARK_KEY: &str = "folio-server";

/// The prefixes of the keys that only a server writes. All but the first identify the stores of version 0.1.
const SERVER_PREFIXES: [&str; 8] = [
    MARK_KEY,
    "catalog/",
    "ledgers/folio://cluster/",
    "ledgers/folio://namespace/",
    "ledgers/folio://schema/",
    "ledgers/folio://server/",
    "ledgers/folio://tenant/",
    "ledgers/folio://topic/",
];

/// The prefix of the journals of a broker's transactions, which do not show that it is a server.
const JOURNAL_PREFIX: &str = "ledgers/folio://server/transactions/";

/// Whether a factory is a guest in a server's store. `None` until that is known.
#[derive(Default)]
pub(super) struct Guest(Mutex<Option<bool>>);

impl LedgerFactory {
    /// Finds out once whether a server uses the store. The stores must be paired already.
    pub(super) async fn recognize_server(&self) -> Result<(), StoreError> {
        // A server keeps its data in a log that supports pairing.
        if self.guest().0.lock().is_some() || self.pairing().store_id().is_none() {
            return Ok(());
        }

        let mut is_guest = false;
        for prefix in SERVER_PREFIXES {
            // The journals sort after the server's other names.
            let first = ask(|done| self.parts().metadata.list_page(prefix, "", 1, done)).await?;
            if first.iter().any(|(key, _)| !key.starts_with(JOURNAL_PREFIX)) {
                is_guest = true;
                break;
            }
        }

        self.guest().0.lock().get_or_insert(is_guest);
        Ok(())
    }
}

/// Returns `true` if `factory` has opened a managed ledger in a server's store, and is not that server's.
pub fn is_guest_of_server(factory: &LedgerFactory) -> bool {
    *factory.guest().0.lock() == Some(true)
}

/// Lets `factory` trim in a server's store. A server calls this before it opens a managed ledger.
pub fn claim_for_server(factory: &LedgerFactory) {
    *factory.guest().0.lock() = Some(false);
}

/// Marks the store of `factory` as a server's, unless it has that mark.
///
/// # Errors
/// Fails if the metadata store does.
pub async fn mark_as_servers(factory: &LedgerFactory) -> Result<(), StoreError> {
    let metadata = &factory.parts().metadata;
    if ask(|done| metadata.get(MARK_KEY, done)).await?.is_none() {
        let mark =
            Change { key: MARK_KEY.to_owned(), expected: Expected::Any, value: Some(bytes::Bytes::new()) };
        ask(|done| metadata.commit(vec![mark], done)).await?;
    }
    Ok(())
}
