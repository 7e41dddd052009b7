//! Frames and commands of Pulsar's binary protocol.
//!
//! | Bytes | Contents |
//! |---|---|
//! | 0..4 | Number of bytes that follow |
//! | 4..8 | Command size `n` |
//! | 8..8+n | [`Command`], as a protobuf message |
//! | 8+n.. | For `Send` and `Message`, an encoded [`Entry`](crate::Entry) |
//!
//! Sizes are big-endian. The entry is never re-encoded: a [`Frame`] borrows it, and
//! [`Command::encode_frame`] leaves it to the caller.
//!
//! ```
//! use folio_wire::message;
//! use folio_wire::protocol::{Command, Frame, MAX_FRAME_BYTES, command};
//!
//! let flow = Command::Flow(message!(command::Flow { consumer_id: 1, permits: 100 }));
//! let mut bytes = Vec::new();
//! flow.encode_frame(0, &mut bytes);
//!
//! let (frame, rest) = Frame::split(&bytes, MAX_FRAME_BYTES)?.expect("the frame is complete");
//! assert_eq!((frame.decode()?, rest.len()), (flow, 0));
//! # Ok::<(), folio_wire::protocol::FrameError>(())
//! ```

mod client;
mod credentials;
mod fast;
mod frame;

/// The fields of each [`Command`]. Build them with [`message!`](crate::message).
///
/// A required field that is missing from the input decodes as 0 or as empty.
#[allow(clippy::pedantic, unused_qualifications, reason = "generated code")]
pub mod command {
    include!("generated.rs");
}

pub use self::command::envelope::Command;
pub use self::command::schema_envelope::SchemaRequest;
pub use self::command::transaction_envelope::TransactionRequest;
pub use self::frame::{Frame, FrameError, with_checksum};

/// The maximum message size that a Pulsar broker announces by default, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 5 << 20;

/// The number of bytes by which a frame may exceed the announced maximum message size.
pub const FRAME_PADDING: usize = 10 << 10;

/// The maximum frame size that goes with [`MAX_MESSAGE_BYTES`].
pub const MAX_FRAME_BYTES: usize = MAX_MESSAGE_BYTES + FRAME_PADDING;

/// The protocol version that these commands belong to.
pub const PROTOCOL_VERSION: i32 = 21;

/// Builds a struct of [`protocol::command`](crate::protocol::command), with defaults for the omitted fields.
///
/// The structs are non-exhaustive, so other crates cannot use struct expressions.
#[macro_export]
macro_rules! message {
    ($($name:ident)::+ { $($field:ident $(: $value:expr)?),+ $(,)? }) => {{
        let mut message = $($name)::+::default();
        $(message.$field = $crate::message!(@value $field $($value)?);)+
        message
    }};
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
}
