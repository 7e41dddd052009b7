//! Reads a configuration file, which has the syntax of Java properties.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use encoding_rs::UTF_8;
use java_properties::{LineContent, PropertiesIter};

use crate::util::text::decode_lossy;

const MAX_FILE_BYTES: usize = 1 << 20;

/// A key and its value.
pub(super) struct Pair {
    /// The number of the line on which the pair starts.
    pub(super) line: usize,
    pub(super) key: String,
    pub(super) value: String,
    /// Whether `=` or `:` follows the key. Java also accepts a space, or nothing.
    pub(super) has_separator: bool,
    /// Whether the first line ends with `\`, so that the value may include the next.
    pub(super) is_continued: bool,
}

/// Returns the pairs in the file at `path`. The error names the file, and does not quote its contents.
pub(super) fn read(path: &Path) -> Result<Vec<Pair>, String> {
    let (name, mut bytes) = (path.display(), Vec::new());
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {name}: {error}"))?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(format!("{name} must be at most {MAX_FILE_BYTES} bytes long"));
    }
    parse(&decode_lossy(&bytes)).map_err(|(line, cause)| format!("{name}, line {line}: {cause}"))
}

/// Replaces each pair of escapes such as `\ud83d\ude00` with its character, because the parser takes them singly.
fn join_surrogates(mut text: &str) -> String {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix(r"\u")?.get(..4)?, 16).ok();
    let mut joined = String::with_capacity(text.len());
    while let Some(start) = text.find('\\') {
        joined.push_str(&text[..start]);
        text = &text[start..];
        let pair = unit(text).and_then(|high| char::decode_utf16([high, unit(&text[6..])?]).next()?.ok());
        if let Some(char) = pair.filter(|char| char.len_utf16() == 2) {
            joined.push(char);
            text = &text[12..];
        } else {
            let (escape, rest) = text.split_at(if text.starts_with(r"\\") { 2 } else { 1 });
            joined.push_str(escape);
            text = rest;
        }
    }
    joined + text
}

fn parse(text: &str) -> Result<Vec<Pair>, (usize, &'static str)> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // The parser takes only ASCII for indentation.
    let lines: Vec<_> = text.lines().map(str::trim_start).collect();
    // Without the blank line, the parser drops a last line ending in `\`.
    let input = format!("{}\n\n", join_surrogates(&lines.join("\n")));
    let source = |number: usize| lines.get(number.wrapping_sub(1)).copied().unwrap_or_default();
    let mut pairs = Vec::new();
    for parsed in PropertiesIter::new_with_encoding(input.as_bytes(), UTF_8) {
        let (line, content) = match parsed.map_err(|error| error.line_number().unwrap_or(0)) {
            Ok(parsed) => (parsed.line_number(), parsed.consume_content()),
            // Unlike Java, the parser checks the escapes in comments.
            Err(line) if source(line).starts_with(['#', '!']) => continue,
            Err(line) => return Err((line, r"`\u` must start a Unicode escape; write a backslash as `\\`")),
        };
        let LineContent::KVPair(key, value) = content else { continue };
        if [&key, &value].iter().any(|text| text.contains([char::REPLACEMENT_CHARACTER, '\0'])) {
            return Err((line, "the file must be encoded as UTF-8"));
        }
        let rest = source(line).strip_prefix(&key).unwrap_or_default();
        let has_separator = rest.trim_start().starts_with(['=', ':']);
        let is_continued = source(line).ends_with('\\');
        pairs.push(Pair { line, key: key.trim().to_owned(), value, has_separator, is_continued });
    }
    Ok(pairs)
}
