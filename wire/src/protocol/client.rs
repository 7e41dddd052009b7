//! The steps that every client of the protocol takes, whichever way it does its I/O.

use prost::bytes::{Buf, Bytes, BytesMut};

use super::command::Connect;
use super::{Command, Frame, FrameError, PROTOCOL_VERSION};

impl Connect {
    /// Creates the request that starts a handshake, for [`PROTOCOL_VERSION`].
    ///
    /// `credentials` has the name of an authentication method, such as `token`, and that method's data.
    pub fn new(client_version: &str, credentials: Option<(&str, Vec<u8>)>) -> Self {
        let (auth_method, auth_data) = credentials.unzip();
        Self {
            client_version: client_version.to_owned(),
            protocol_version: Some(PROTOCOL_VERSION),
            auth_method: auth_method.map(str::to_owned),
            auth_data,
            ..Self::default()
        }
    }
}

impl Command {
    /// Removes the first frame from a read buffer, and returns its command and payload.
    ///
    /// Returns `None` if the frame is incomplete. The payload shares the allocation of `input`.
    ///
    /// # Errors
    /// Fails like [`Frame::split`], which leaves `input` unchanged, or like [`Frame::decode`], which removes the
    /// frame. The caller can therefore continue after [`FrameError::Unsupported`].
    #[inline(always)]
    pub fn take_frame(input: &mut BytesMut, max_bytes: usize) -> Result<Option<(Self, Bytes)>, FrameError> {
        let Some((frame, rest)) = Frame::split(input, max_bytes)? else { return Ok(None) };
        let decoded = frame.decode();
        let payload_bytes = frame.payload.len();
        let head_bytes = input.len() - rest.len() - payload_bytes;

        input.advance(head_bytes);
        // Splitting updates a reference count, which a command without a payload does not need.
        let payload = if payload_bytes == 0 { Bytes::new() } else { input.split_to(payload_bytes).freeze() };
        Ok(Some((decoded?, payload)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_frame_is_removed_but_incomplete_or_oversized_one_remains() {
        let command = Command::Connect(Connect::new("test", None));
        let mut supported = Vec::new();
        command.encode_frame(2, &mut supported);
        supported.push(b'h');

        let type_100 = [0, 0, 0, 9, 0, 0, 0, 5, 8, 100, 0xa2, 6, 0];
        let mut input = BytesMut::from(&type_100[..]);
        input.extend_from_slice(&supported);

        let unsupported = FrameError::Unsupported { kind: 100, request_id: None };
        assert_eq!(Command::take_frame(&mut input, 100), Err(unsupported));
        assert_eq!(Command::take_frame(&mut input, 100), Ok(None));
        assert!(matches!(Command::take_frame(&mut input, 8), Err(FrameError::TooLarge { .. })));

        input.extend_from_slice(b"i");
        assert_eq!(Command::take_frame(&mut input, 100), Ok(Some((command, Bytes::from("hi")))));
        assert!(input.is_empty());
    }
}
