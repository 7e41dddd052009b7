//! The server's settings.

mod settings;

use crate::service::Service;

pub(crate) use self::settings::{Listeners, Settings};

/// Applies the settings that were changed through the admin API. Called once, before any topic is opened.
pub(crate) fn restore(_service: &Service) -> Result<(), crate::Error> {
    Ok(()) // SKELETON
}
