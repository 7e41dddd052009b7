//! Reads BER values by their tags, and leaves their contents encoded.

use asn1_rs::{Any, FromBer};

const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const UTC_TIME: u8 = 0x17;
pub(crate) const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;

/// The bit of a tag that is set if the contents are further values.
pub(crate) const CONSTRUCTED: u8 = 0x20;

/// The input is not in the expected form.
#[derive(Debug)]
pub(crate) struct Malformed;

pub(crate) type Result<T> = std::result::Result<T, Malformed>;

/// Reads consecutive values, and returns their contents without tags and lengths.
pub(crate) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Calls `read`, which must consume all of `bytes`.
    pub(crate) fn read_all<T>(bytes: &'a [u8], read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let mut reader = Self(bytes);
        let value = read(&mut reader)?;
        if reader.is_empty() { Ok(value) } else { Err(Malformed) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads a value of any type.
    pub(crate) fn any(&mut self) -> Result<&'a [u8]> {
        let (rest, value) = Any::from_ber(self.0).map_err(|_| Malformed)?;
        self.0 = rest;
        Ok(value.data)
    }

    /// Reads the next value if it has `tag`.
    pub(crate) fn optional(&mut self, tag: u8) -> Result<Option<&'a [u8]>> {
        if self.0.first() == Some(&tag) { self.any().map(Some) } else { Ok(None) }
    }

    pub(crate) fn required(&mut self, tag: u8) -> Result<&'a [u8]> {
        self.optional(tag)?.ok_or(Malformed)
    }

    /// Reads a sequence with `read`, which must consume all of it.
    pub(crate) fn sequence<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        Self::read_all(self.required(SEQUENCE)?, read)
    }

    /// Reads each element of a sequence with `read`, which must consume a value or fail.
    pub(crate) fn sequence_of<T>(&mut self, read: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        self.sequence(|list| {
            let mut elements = Vec::new();
            while !list.is_empty() {
                elements.push(read(list)?);
            }
            Ok(elements)
        })
    }

    /// Reads a boolean that is `false` if it is absent.
    pub(crate) fn flag(&mut self) -> Result<bool> {
        match self.optional(BOOLEAN)? {
            None => Ok(false),
            Some(&[byte]) => Ok(byte != 0),
            Some(_) => Err(Malformed),
        }
    }
}
