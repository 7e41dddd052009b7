//! The settings that the admin API can change while the server runs.
//!
//! Each is a field of the record `server/configuration`, with its value as a JSON string. It overrides the configured
//! value until it is deleted. A broker ignores a field that it does not know or cannot apply, so that it starts and
//! runs whatever another release, or a broker with other settings, has stored.
//!
//! To make a setting dynamic, mark its row in the [`table`], and read it from [`LiveSettings::current`] at each use.
//! The values that a broker holds itself are passed on in `topics/settings.rs`.

pub(super) mod checks;

use std::collections::BTreeMap;
use std::sync::Arc;

use folio_sync::Mutex;
use tokio::sync::watch;

use super::setting::Setting;
use super::values::HIDDEN;
use super::{Settings, table};
use crate::catalog::{Catalog, Key, Kind};
use crate::refusal::Refusal;
use crate::security::{self, SecuritySettings};

const RECORD_NAME: &str = "configuration";

pub fn record() -> Key {
    Key::new(Kind::Server, RECORD_NAME)
}

pub(super) fn is_record(key: &Key) -> bool {
    key.kind() == Kind::Server && key.name() == RECORD_NAME
}

fn settings() -> impl Iterator<Item = &'static Setting> {
    table::all().filter(|setting| setting.is_dynamic)
}

pub fn names() -> Vec<&'static str> {
    settings().map(|setting| setting.name).collect()
}

/// Returns `true` if topics inherit the setting `name` as a rate.
pub(crate) fn is_default_rate(name: &str) -> bool {
    table::find(name).is_some_and(|setting| setting.is_default_rate)
}

/// Returns the dynamic setting `name`. `verb` is what the request would have done to it.
fn find(name: &str, verb: &str) -> Result<&'static Setting, Refusal> {
    let cause = match table::find(name) {
        Some(setting) if setting.is_dynamic => return Ok(setting),
        Some(_) => format!("`{name}` is read only when the server starts"),
        None => "Folio has no such setting; `list-dynamic-config` lists the dynamic ones".to_owned(),
    };
    Err(Refusal::permanent(format!("Can't {verb} non-dynamic configuration: {cause}")))
}

/// Fails unless `name` is dynamic. Its deletion is never refused otherwise, so that any change can be undone.
pub(crate) fn check_deletion(name: &str) -> Result<(), Refusal> {
    find(name, "delete").map(drop)
}

pub(crate) fn invalid_value(cause: &str) -> Refusal {
    Refusal::permanent(format!("Invalid dynamic-config value: {cause}"))
}

/// The configured settings, with the stored ones applied.
pub struct LiveSettings {
    configured: Arc<Settings>,
    catalog: Arc<Catalog>,
    /// Locked before the catalogue's records.
    cache: Mutex<Cache>,
}

struct Cache {
    settings: Arc<Settings>,
    /// Shows whether the record has changed since `settings` was built.
    changes: watch::Receiver<()>,
}

impl LiveSettings {
    pub(crate) fn new(configured: Arc<Settings>, catalog: Arc<Catalog>) -> Self {
        let mut changes = catalog.changes_where(|key, _, _| is_record(key));
        changes.mark_changed();

        let cache = Mutex::new(Cache { settings: Arc::clone(&configured), changes });
        Self { configured, catalog, cache }
    }

    /// Returns the settings as of this broker's copy of the catalogue.
    ///
    /// The result is the same allocation until the record changes. This takes a lock, so do not call it per message.
    pub fn current(&self) -> Arc<Settings> {
        let mut cache = self.cache.lock();
        if cache.changes.has_changed().unwrap_or(false) {
            // Marked before the record is read, so that a concurrent change is not missed.
            cache.changes.mark_unchanged();
            cache.settings = Arc::new(self.build());
        }
        Arc::clone(&cache.settings)
    }

    fn stored(&self) -> impl Iterator<Item = (&'static Setting, String)> {
        let record = self.catalog.record(&record()).unwrap_or_default();
        settings().filter_map(move |setting| Some((setting, record.get(setting.name)?)))
    }

    /// Returns the configured settings, with each stored value that is valid by itself.
    fn with_stored(&self) -> Settings {
        let mut settings = Settings::clone(&self.configured);
        for (setting, value) in self.stored() {
            match self.changed(&settings, setting, &value) {
                Ok(changed) => settings = changed,
                // A failure to start would leave no way to delete the value.
                Err(error) => tracing::warn!(error, "ignoring a stored dynamic setting"),
            }
        }
        settings
    }

    fn build(&self) -> Settings {
        let mut settings = self.with_stored();

        // The plugin and its parameters are valid only together, and their files may be missing on this broker.
        if let Err(error) = self.check_login(&settings.security) {
            tracing::warn!(
                error,
                "ignoring the stored plugin and parameters of `brokerClientAuthentication`"
            );
            settings.security.peer_plugin = self.configured.security.peer_plugin;
            settings.security.peer_parameters.clone_from(&self.configured.security.peer_parameters);
        }
        settings
    }

    /// Checks the credentials for other clusters and brokers as a start would, unless they are the configured ones.
    pub(crate) fn check_login(&self, changed: &SecuritySettings) -> Result<(), String> {
        let configured = &self.configured.security;
        if changed.peer_plugin == configured.peer_plugin
            && changed.peer_parameters == configured.peer_parameters
        {
            return Ok(());
        }

        if self.configured.is_cluster && self.configured.http.tls.is_some() {
            security::check_peer_certificate(changed)?;
        }
        security::check_login(changed)
    }

    /// Returns a copy of `settings` in which `setting` has `value`.
    fn changed(&self, settings: &Settings, setting: &Setting, value: &str) -> Result<Settings, String> {
        let mut changed = settings.clone();
        setting.set(&mut changed, value)?;
        (setting.check_change)(&self.configured, &changed)?;
        Ok(changed)
    }

    /// Returns the settings that storing `value` as the setting `name` would lead to.
    pub(crate) fn preview(&self, name: &str, value: &str) -> Result<Settings, Refusal> {
        self.changed(&self.with_stored(), find(name, "update")?, value).map_err(|cause| invalid_value(&cause))
    }

    /// Returns the values that were set through the admin API, with secrets masked.
    pub fn overrides(&self) -> BTreeMap<&'static str, String> {
        let mut scratch = Settings::default();
        let mask = |(setting, value): (&Setting, String)| {
            let is_secret = setting.set(&mut scratch, &value).is_ok() && setting.show(&scratch) == HIDDEN;
            (setting.name, if is_secret { HIDDEN.to_owned() } else { value })
        };
        self.stored().map(mask).collect()
    }

    /// Returns the current value of every setting, with secrets masked.
    pub fn runtime(&self) -> BTreeMap<&'static str, String> {
        let settings = self.current();
        table::all().map(|setting| (setting.name, setting.show(&settings))).collect()
    }
}
