//! Errors that name their log, because a store can have many, and openraft retains only an error's text.

use std::fmt::Display;
use std::io;

use folio_log::Log;

/// Returns `error` with the message "cannot `action` the log `name`: `error`".
pub(crate) fn with_context(error: &io::Error, action: impl Display, log: &Log) -> io::Error {
    io::Error::new(error.kind(), format!("cannot {action} the log {:?}: {error}", log.name()))
}
