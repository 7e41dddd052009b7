//! The settings that the admin API can change while the server runs.
//!
//! Each is a field of the record `server/configuration`, with its value as a JSON string. It
//! overrides the configured value until it is deleted.

use std::collections::BTreeMap;

use super::Settings;
use super::setting::Setting;
use super::table;
use crate::catalog::{Catalog, Key, Kind};
use crate::refusal::Refusal;

pub fn record() -> Key {
    Key::new(Kind::Server, "configuration")
}

fn settings() -> impl Iterator<Item = &'static Setting> {
    table::all().filter(|setting| setting.is_dynamic)
}

fn stored(catalog: &Catalog) -> impl Iterator<Item = (&'static Setting, String)> {
    settings().filter_map(|setting| Some((setting, catalog.get(&record(), setting.name)?)))
}

/// Returns the configured settings with the stored ones applied.
pub(crate) fn current(configured: &Settings, catalog: &Catalog) -> Settings {
    let mut settings = configured.clone();
    for (setting, value) in stored(catalog) {
        // A failure to start would leave no way to delete the value.
        if let Err(error) = setting.set(&mut settings, &value) {
            tracing::warn!(error, "ignoring a stored dynamic setting");
        }
    }
    settings
}

pub fn names() -> Vec<&'static str> {
    settings().map(|setting| setting.name).collect()
}

/// Returns the values that were set through the admin API.
pub fn overrides(catalog: &Catalog) -> BTreeMap<&'static str, String> {
    stored(catalog).map(|(setting, value)| (setting.name, value)).collect()
}

/// Returns the current value of every setting, with secrets masked.
pub fn runtime(configured: &Settings, catalog: &Catalog) -> BTreeMap<&'static str, String> {
    let settings = current(configured, catalog);
    table::all().map(|setting| (setting.name, setting.show(&settings))).collect()
}

/// Checks a new value of a setting, or its deletion if `value` is `None`. Returns the text to store.
pub fn parse(configured: &Settings, name: &str, value: Option<&str>) -> Result<Option<String>, Refusal> {
    let setting = settings().find(|setting| setting.name == name).ok_or_else(|| {
        let verb = if value.is_some() { "update" } else { "delete" };
        let names = names().join(" and ");
        Refusal::permanent(format!("Can't {verb} non-dynamic configuration: only {names} are dynamic"))
    })?;
    let mut scratch = configured.clone();
    value.map(|value| setting.set(&mut scratch, value)).transpose().map_err(Refusal::permanent)?;
    Ok(value.map(|_| setting.show(&scratch)))
}
