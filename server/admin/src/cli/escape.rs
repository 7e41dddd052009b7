//! Keeps the text of other users from controlling a terminal.

use std::io::{self, Write};

/// A writer that escapes control characters as JSON does, except line feeds and tabs.
///
/// Bytes that are not UTF-8 become `\xNN`, so a character must not be split between writes.
#[derive(Debug)]
pub struct Escaped<W>(pub W);

fn needs_escape(char: char) -> bool {
    char.is_control() && !matches!(char, '\n' | '\t')
}

impl<W: Write> Write for Escaped<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for chunk in bytes.utf8_chunks() {
            let text = chunk.valid();
            let mut start = 0;
            for (index, control) in text.char_indices().filter(|(_, char)| needs_escape(*char)) {
                write!(self.0, "{}\\u{:04x}", &text[start..index], u32::from(control))?;
                start = index + control.len_utf8();
            }
            self.0.write_all(&text.as_bytes()[start..])?;

            // Some terminals treat these as 8-bit control characters.
            for byte in chunk.invalid() {
                write!(self.0, "\\x{byte:02x}")?;
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
