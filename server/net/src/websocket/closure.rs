//! The close code and reason with which the server ends a session.

use folio_service::refusal::Refusal;
use folio_wire::protocol::command::ErrorCode;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// The longest reason that fits in a close frame.
const MAX_REASON_BYTES: usize = 123;

/// The reason why the server ends a session.
pub(super) struct Closure {
    pub(super) code: CloseCode,
    pub(super) reason: String,
}

impl Closure {
    pub(super) fn new(code: CloseCode, reason: &str) -> Self {
        Self { code, reason: reason.to_owned() }
    }

    pub(super) fn going_away(reason: &str) -> Self {
        Self::new(CloseCode::Away, reason)
    }

    /// Returns the closure for an invalid message from the client.
    pub(super) fn invalid(reason: &str) -> Self {
        Self::new(CloseCode::Invalid, reason)
    }

    /// Returns the close frame, with as many whole characters of the reason as fit.
    pub(super) fn into_frame(mut self) -> CloseFrame {
        let end = (0..=MAX_REASON_BYTES).rfind(|end| self.reason.is_char_boundary(*end));
        self.reason.truncate(end.unwrap_or(0));
        CloseFrame { code: self.code, reason: self.reason.into() }
    }
}

impl From<Refusal> for Closure {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal.code {
            ErrorCode::Authentication | ErrorCode::Authorization => CloseCode::Policy,
            _ => CloseCode::Error,
        };
        Self { code, reason: refusal.message }
    }
}
