//! The key of a message that has not been encoded yet.

use bytes::Bytes;

/// The longest key that needs no allocation. A UUID in text form fits.
const INLINE_BYTES: usize = 38;

#[derive(Debug, Default)]
pub(super) enum Key {
    #[default]
    None,
    Inline {
        len: u8,
        bytes: [u8; INLINE_BYTES],
    },
    Shared(Bytes),
}

impl Key {
    #[inline]
    pub(super) fn copied(key: &[u8]) -> Self {
        let mut bytes = [0; INLINE_BYTES];
        match (u8::try_from(key.len()), bytes.get_mut(..key.len())) {
            (Ok(len), Some(prefix)) => {
                prefix.copy_from_slice(key);
                Self::Inline { len, bytes }
            }
            _ => Self::Shared(Bytes::copy_from_slice(key)),
        }
    }

    #[inline]
    pub(super) fn get(&self) -> Option<&[u8]> {
        match self {
            Self::None => None,
            Self::Inline { len, bytes } => Some(&bytes[..usize::from(*len)]),
            Self::Shared(bytes) => Some(bytes),
        }
    }

    pub(super) fn into_bytes(self) -> Option<Bytes> {
        match self {
            Self::Shared(bytes) => Some(bytes),
            key => key.get().map(Bytes::copy_from_slice),
        }
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_key_of_any_length_is_kept_whole() {
        let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(300).collect();
        for len in 0..=bytes.len() {
            let key = Key::copied(&bytes[..len]);
            assert_eq!(matches!(key, Key::Inline { .. }), len <= INLINE_BYTES);
            assert_eq!(key.get(), Some(&bytes[..len]));
            assert_eq!(key.into_bytes().as_deref(), Some(&bytes[..len]));
        }
    }
}
