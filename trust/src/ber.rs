//! Splits BER into values. No length is added to an offset, and nothing recurses, so any input is safe to read.

const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const UTC_TIME: u8 = 0x17;
pub(crate) const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;

/// The bit of a tag that is set if the contents are further values.
pub(crate) const CONSTRUCTED: u8 = 0x20;
/// These bits of a tag are all set if it continues in the next byte, which no field of a certificate needs.
const LONG_TAG: u8 = 0x1f;
/// Ends the contents of a value of indefinite length.
const END_OF_CONTENTS: &[u8] = &[0, 0];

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
        match self.length()? {
            Some(length) => self.take(length),
            None => self.take_indefinite(),
        }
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

    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.0.split_off(..length).ok_or(Malformed)
    }

    /// Consumes a tag and a length. Returns `None` if the length is indefinite.
    fn length(&mut self) -> Result<Option<usize>> {
        let &[tag, first] = self.take(2)? else { return Err(Malformed) };
        if tag & LONG_TAG == LONG_TAG {
            return Err(Malformed);
        }

        match first {
            0..0x80 => Ok(Some(first.into())),
            0x80 if tag & CONSTRUCTED != 0 => Ok(None),
            0x80 => Err(Malformed),
            _ => {
                let bytes = self.take(usize::from(first & 0x7f))?;
                let append = |length: usize, byte: &u8| length.checked_mul(256)?.checked_add((*byte).into());
                bytes.iter().try_fold(0, append).map(Some).ok_or(Malformed)
            }
        }
    }

    /// Consumes the contents of a value of indefinite length, and their end marker.
    fn take_indefinite(&mut self) -> Result<&'a [u8]> {
        let start = self.0;
        let mut depth = 1_usize;

        loop {
            if let Some(rest) = self.0.strip_prefix(END_OF_CONTENTS) {
                let contents = &start[..start.len() - self.0.len()];
                self.0 = rest;
                depth -= 1;
                if depth == 0 {
                    return Ok(contents);
                }
            } else if let Some(length) = self.length()? {
                self.take(length)?;
            } else {
                depth += 1;
            }
        }
    }
}
