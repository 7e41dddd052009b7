//! Reads and parses a single scenario file.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use super::{Node, Origin, ScenarioError, Value};

const MAX_FILE_BYTES: usize = 1 << 20;

/// Reads a file as UTF-8, or as UTF-16 if it starts with that byte order mark.
pub(super) fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(io::Error::other("a scenario file must be at most 1 MiB"));
    }
    let utf16 = |bytes: &[u8], decode: fn([u8; 2]) -> u16| {
        let units: Option<Vec<_>> = bytes.chunks(2).map(|pair| pair.try_into().ok().map(decode)).collect();
        String::from_utf16(&units?).ok()
    };
    let text = match &bytes[..] {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8(rest.to_vec()).ok(),
    };
    text.ok_or_else(|| io::Error::other("unsupported text encoding; save the file as UTF-8"))
}

/// Parses the text of a scenario file into a mapping, without its empty sections.
pub(super) fn parse(source: &Arc<str>, text: &str, defaults: &Node) -> Result<Node, ScenarioError> {
    let mut node = Node::parse(source, text).map_err(|error| missing_space(source, text).unwrap_or(error))?;
    match &node.value {
        Value::Section(_) => {}
        Value::Null => return Err(Origin::new(source, 1).wrong("the file has no settings")),
        other => {
            let why = format!("a scenario must be a mapping, got {}", other.is_a());
            return Err(missing_space(source, text).unwrap_or_else(|| node.origin.wrong(why)));
        }
    }
    remove_empty_sections(&mut node, defaults);
    if let Some(small) = node.get_mut("small") {
        remove_empty_sections(small, defaults);
    }
    Ok(node)
}

/// Removes sections without content. YAML reads them as null, which would reset the inherited settings.
fn remove_empty_sections(node: &mut Node, defaults: &Node) {
    let Value::Section(entries) = &mut node.value else { return };
    let is_section = |name: &str| {
        matches!(name, "small" | "extends")
            || defaults.get(name).is_some_and(|known| !known.section().is_empty())
    };
    entries.retain(|(name, node)| !(node.is_blank() && is_section(name)));
}

/// Returns an error for the first line of the form `name:value` or `name=value`, if any.
fn missing_space(source: &Arc<str>, text: &str) -> Option<ScenarioError> {
    text.lines().map(str::trim).zip(1..).find_map(|(line, number)| {
        let rest = line.trim_start_matches(|c: char| c.is_ascii_alphabetic() || c == '.');
        let is_joined =
            rest.strip_prefix(':').is_some_and(|value| value.starts_with(|c| c != ' ' && c != '\t'));
        (rest.len() < line.len() && (is_joined || rest.trim_start().starts_with('='))).then(|| {
            let why = format!("expected `name: value`, with a space after the colon, got {line:?}");
            Origin::new(source, number).wrong(why)
        })
    })
}
