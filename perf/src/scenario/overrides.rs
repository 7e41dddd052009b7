//! Setting overrides from `--set` and environment variables.

use std::sync::Arc;

use super::{Node, Origin, ScenarioError, Value, files, known, scalar, suggestion};

/// Prefix of the environment variables. The all-lowercase form is also accepted.
const PREFIX: &str = "FOLIO_PERF_";

/// Applies a `path=value` override.
///
/// An existing scalar keeps its type. Every path component except the last must already exist.
pub(super) fn set(root: &mut Node, setting: &str) -> Result<(), ScenarioError> {
    let origin = Origin::of(&format!("--set {setting}"));
    let Some((path, text)) = setting.split_once('=') else {
        return Err(origin.wrong("expected PATH=VALUE"));
    };
    let path = path.trim();
    let (sections, name) = path.rsplit_once('.').unwrap_or(("", path));
    let near = known::near(root, path);
    let mut section = root;
    for name in sections.split('.').filter(|name| !name.is_empty()) {
        section = match section.get_mut(name) {
            Some(found) if matches!(found.value, Value::Section(_)) => found,
            _ => {
                let near = suggestion(near.as_deref());
                return Err(origin.wrong(format!("unknown section `{name}`{near}")));
            }
        };
    }
    if let Some(found) = section.get_mut(name) {
        return assign(found, path, text, origin);
    }
    if let Value::Section(all) = &mut section.value {
        all.push((name.to_owned(), parse_yaml(text, origin)?));
    }
    Ok(())
}

fn parse_yaml(text: &str, origin: Origin) -> Result<Node, ScenarioError> {
    let node = Node::parse(&Arc::from(origin.to_string()), text)?;
    Ok(Node { origin, ..node })
}

/// Applies `text` to the existing setting or section `node`, which is at `path`.
fn assign(node: &mut Node, path: &str, text: &str, origin: Origin) -> Result<(), ScenarioError> {
    let is_null = !text.is_empty() && Value::plain(text) == Value::Null && !scalar::is_free_text(path);
    let defaults = files::defaults()?;
    if is_null && let Some(default) = defaults.get(path) {
        *node = Node { origin, ..default.clone() };
    } else if matches!(node.value, Value::Section(_) | Value::List(_)) {
        let mut new = parse_yaml(text, origin)?;
        new.remove_blanks();
        if !new.is_blank() {
            node.merge(new);
        }
        // Restore the defaults of the keys that a nested `null` removed.
        if let Some(default) = defaults.get(path) {
            let merged = std::mem::replace(node, default.clone());
            node.merge(merged);
        }
    } else {
        let value = scalar::parse(path, &node.value, text, &origin)?;
        *node = Node { value, origin, typed: Some(text.to_owned()) };
    }
    Ok(())
}

/// Applies overrides from environment variables. Each must name an existing scalar and match its type.
pub(super) fn from_environment(root: &mut Node, variables: &[(String, String)]) -> Result<(), ScenarioError> {
    let small = PREFIX.to_lowercase();
    for (name, text) in variables {
        let Some(path) = name.strip_prefix(PREFIX).or_else(|| name.strip_prefix(small.as_str())) else {
            continue;
        };
        let origin = Origin::of(name);
        let path = path.to_lowercase();
        let parts: Vec<_> = path.split('_').collect();
        let names = find(root, &parts);
        let setting = names.as_deref().unwrap_or_default().join(".");
        let found =
            names.and_then(|names| names.iter().try_fold(&mut *root, |node, name| node.get_mut(name)));
        let Some(found) = found else {
            let near = known::near(root, &parts.join("."));
            return Err(ScenarioError::Unknown { at: origin, path, near });
        };
        assign(found, &setting, text, origin)?;
    }
    Ok(())
}

/// Returns the setting path that matches the words of a variable name, if any.
///
/// A key such as `ledgerEntries` may span several words. The longest match is tried first.
fn find(node: &Node, parts: &[&str]) -> Option<Vec<String>> {
    let Value::Section(all) = &node.value else {
        return parts.is_empty().then(Vec::new);
    };
    let is = |name: &str, joined: &str| name.replace('_', "").to_lowercase() == joined;
    (1..=parts.len()).rev().find_map(|taken| {
        let joined = parts[..taken].concat();
        let (name, node) = all.iter().find(|(name, _)| is(name, &joined))?;
        let mut path = find(node, &parts[taken..])?;
        path.insert(0, name.clone());
        Some(path)
    })
}
