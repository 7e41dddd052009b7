//! The errors of the schema registry.

use folio_wire::protocol::command::ErrorCode;

use crate::refusal::Refusal;

/// The maximum length of a message that quotes a definition, in characters.
const MAX_MESSAGE_CHARS: usize = 500;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("invalid schema: {0}")]
    Invalid(String),
    #[error("incompatible schema: {0}")]
    Incompatible(String),
    /// The topic has reached its limit on versions or bytes.
    #[error("{0}")]
    Full(String),
    /// A stored version is lost or unreadable.
    #[error("{0}")]
    Damaged(String),
    /// A retry may succeed.
    #[error("the schema registry is unavailable: {0}")]
    Unavailable(String),
}

fn shorten(mut message: String) -> String {
    if let Some((end, _)) = message.char_indices().nth(MAX_MESSAGE_CHARS) {
        message.replace_range(end.., "...");
    }
    message
}

impl Error {
    pub(crate) fn invalid(cause: impl std::fmt::Display) -> Self {
        Self::Invalid(shorten(cause.to_string()))
    }

    pub(super) fn incompatible(cause: impl std::fmt::Display) -> Self {
        Self::Incompatible(shorten(cause.to_string()))
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::Invalid(_) | Error::Incompatible(_) => Self::new(ErrorCode::IncompatibleSchema, error),
            Error::Full(_) | Error::Damaged(_) => Self::permanent(error),
            Error::Unavailable(_) => Self::temporary(error),
        }
    }
}
