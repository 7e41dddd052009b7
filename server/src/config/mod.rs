//! The server's settings.

mod settings;
mod table;
mod values;

use crate::service::Service;

pub(crate) use self::settings::{Listeners, Settings};

/// Sets the setting `key`, or describes why it cannot be set.
pub(crate) fn set(settings: &mut Settings, key: &str, value: &str) -> Result<(), String> {
    let setting = table::SETTINGS.iter().find(|setting| setting.name == key);
    let setting = setting.ok_or_else(|| format!("unknown setting `{key}`"))?;
    (setting.set)(settings, value.trim()).map_err(|expected| format!("`{key}` must be {expected}"))
}

/// Applies the settings that were changed through the admin API. Called once, before any topic is opened.
pub(crate) fn restore(_service: &Service) -> Result<(), crate::Error> {
    Ok(()) // SKELETON
}
