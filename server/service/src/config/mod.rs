//! The server's settings, and their sources.

mod advertised;
mod budget;
pub mod dynamic;
mod expiry;
mod file;
mod retention;
mod setting;
mod settings;
mod sources;
mod storage;
mod table;
#[cfg(test)]
mod tests;
mod unsupported;
mod values;

pub(crate) use self::advertised::ListenerUrl;
pub use self::budget::default_memory_budget;
pub use self::dynamic::LiveSettings;
pub(crate) use self::expiry::ExpirySettings;
pub(crate) use self::retention::{DEFAULT_RETENTION, UNLIMITED_RETENTION};
pub(crate) use self::settings::MetricsSettings;
pub use self::settings::{Listeners, Settings};
pub use self::sources::{Config, Store};
pub use self::storage::Location;

/// Returns the keys and values in a file of Java properties, such as `client.conf`.
pub fn read_properties(path: &std::path::Path) -> Result<std::collections::BTreeMap<String, String>, String> {
    Ok(file::read(path)?.into_iter().map(|pair| (pair.key, pair.value)).collect())
}
