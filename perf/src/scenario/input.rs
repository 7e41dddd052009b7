//! Reads and parses a single scenario file.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use super::{Node, Origin, ScenarioError, Value};

const MAX_FILE_BYTES: usize = 1 << 20;
/// Maximum number of lines that [`missing_space`] checks. Each check parses the preceding text.
const MAX_CANDIDATES: usize = 16;

/// Reads a file as UTF-8, or as UTF-16 if it starts with that byte order mark.
pub(super) fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(io::Error::other("a scenario file must be at most 1 MiB"));
    }

    // UTF-16 without a mark can be valid UTF-8, but has NULs.
    let (text, _encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed || text.contains('\0') {
        return Err(io::Error::other("unsupported text encoding; save the file as UTF-8"));
    }
    Ok(text.into_owned())
}

/// Parses the text of a scenario file into a mapping, without its blank values.
pub(super) fn parse(source: &Arc<str>, text: &str, defaults: &Node) -> Result<Node, ScenarioError> {
    let mut node =
        Node::parse(source, text).map_err(|error| missing_space(source, text, defaults).unwrap_or(error))?;
    match &node.value {
        Value::Section(_) => {}
        Value::Null => return Err(Origin::new(source, 1).wrong("the file has no settings")),
        other => {
            let why = format!("a scenario must be a mapping, got {}", other.is_a());
            return Err(missing_space(source, text, defaults).unwrap_or_else(|| node.origin.wrong(why)));
        }
    }
    node.remove_blanks();
    locate_malformed_sections(&mut node, text, defaults);
    Ok(node)
}

/// Returns `true` if the value of `name` must be a mapping.
fn is_section(name: &str, defaults: &Node) -> bool {
    name == "small" || defaults.get(name).is_some_and(|known| !known.section().is_empty())
}

/// Sets the location of each section that holds a string, such as `count:5`, to the string's first line.
fn locate_malformed_sections(node: &mut Node, text: &str, defaults: &Node) {
    let Value::Section(entries) = &mut node.value else { return };
    for (name, node) in entries.iter_mut().filter(|(name, _)| is_section(name, defaults)) {
        if let Value::Text(value) = &node.value {
            let mut lines = text.lines().zip(1..).skip(node.origin.line);
            let first = lines.find_map(|(line, number)| {
                Some((line.split_whitespace().next().filter(|word| !word.starts_with('#'))?, number))
            });
            if let Some((_, number)) = first.filter(|(word, _)| value.split(' ').next() == Some(word)) {
                node.origin.line = number;
            }
        } else if name == "small" {
            locate_malformed_sections(node, text, defaults);
        }
    }
}

/// Returns an error for the first `name:value` or `name=value` line where a setting is expected.
///
/// Lines inside a multi-line string or after another syntax error are ignored.
fn missing_space(source: &Arc<str>, text: &str, defaults: &Node) -> Option<ScenarioError> {
    let candidates = text.lines().zip(1..).filter(|(line, _)| has_wrong_separator(line.trim()));
    let (line, number) = candidates.take(MAX_CANDIDATES).find(|(line, number)| {
        // Replace the line with a valid key, and check that the parser reads it as one.
        let mut prefix: String = text.split_inclusive('\n').take(number - 1).collect();
        prefix.extend(line.chars().take_while(|c| c.is_whitespace()));
        prefix.push_str("_: 0");
        Node::parse(source, &prefix).is_ok_and(|node| has_setting_at(&node, *number, defaults))
    })?;
    let why = format!("expected `name: value`, with a space after the colon, got {:?}", line.trim());
    Some(Origin::new(source, number).wrong(why))
}

/// Returns `true` if `line` has the form `name:value` or `name=value`.
fn has_wrong_separator(line: &str) -> bool {
    let rest = line.trim_start_matches(|c: char| c.is_ascii_alphabetic() || c == '.');
    let is_joined = rest.strip_prefix(':').is_some_and(|value| value.starts_with(|c| c != ' ' && c != '\t'));
    rest.len() < line.len() && (is_joined || rest.trim_start().starts_with('='))
}

/// Returns `true` if `node` or one of its sections has a key on `line`.
fn has_setting_at(node: &Node, line: usize, defaults: &Node) -> bool {
    node.section().iter().any(|(name, node)| {
        node.origin.line == line || (is_section(name, defaults) && has_setting_at(node, line, defaults))
    })
}
