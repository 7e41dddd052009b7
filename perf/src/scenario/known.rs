//! Checks setting names and types, using `defaults.yaml` as the schema.

use super::{Node, ScenarioError, Value, scalar};

/// Checks `written` against the schema `known`, and converts each scalar to its setting's type.
pub(super) fn fit(known: &Node, written: &mut Node) -> Result<(), ScenarioError> {
    let Value::Section(_) = written.value else {
        return Err(written
            .origin
            .wrong(format!("expected a mapping of settings, got {}", written.value.is_a())));
    };
    fit_section(known, known, written, "")
}

fn fit_section(all: &Node, known: &Node, written: &mut Node, path: &str) -> Result<(), ScenarioError> {
    let Value::Section(settings) = &mut written.value else { return Ok(()) };
    for (name, node) in settings {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        if name.contains('.') {
            return Err(node.origin.wrong(format!("dotted key `{path}` is not supported; use nested keys")));
        }
        let Some(expected) = known.get(name) else {
            return Err(ScenarioError::Unknown { at: node.origin.clone(), near: near(all, &path), path });
        };
        match (&expected.value, &node.value) {
            (Value::Section(_), Value::Section(_)) => fit_section(all, expected, node, &path)?,
            (like, _) if node.typed.is_some() => {
                node.value =
                    scalar::parse(&path, like, node.typed.as_deref().unwrap_or_default(), &node.origin)?;
            }
            (one, other) => {
                let why = format!("`{path}` must be {}, got {}", one.is_a(), other.is_a());
                return Err(node.origin.wrong(why));
            }
        }
    }
    Ok(())
}

/// Returns the known setting most similar to `path`, if one is close enough to suggest.
pub(super) fn near(known: &Node, path: &str) -> Option<String> {
    let mut all = Vec::new();
    collect(known, "", &mut all);
    let last = |path: &str| path.rsplit('.').next().unwrap_or_default().to_lowercase();
    let wanted = last(path);
    // Compare the last component first, to find settings in another section. A transposition is two edits.
    let found = all.iter().map(|one| (distance(&last(one), &wanted), distance(one, path), one));
    let (letters, _, near) = found.min()?;
    (letters <= wanted.len().div_ceil(3) && near != path).then(|| near.clone())
}

fn collect(node: &Node, path: &str, all: &mut Vec<String>) {
    for (name, node) in node.section() {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        collect(node, &path, all);
        all.push(path);
    }
}

/// Returns the Levenshtein distance between two strings.
pub(super) fn distance(one: &str, other: &str) -> usize {
    let mut row: Vec<usize> = (0..=other.chars().count()).collect();
    for (at, letter) in one.chars().enumerate() {
        let mut before = std::mem::replace(&mut row[0], at + 1);
        for (column, second) in other.chars().enumerate() {
            let changed = before + usize::from(letter != second);
            before = row[column + 1];
            row[column + 1] = changed.min(before + 1).min(row[column] + 1);
        }
    }
    row[row.len() - 1]
}
