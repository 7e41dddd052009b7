//! Setting overrides from `--set` and environment variables.

use std::sync::Arc;

use super::{Node, Origin, ScenarioError, Value, known, suggestion};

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
    let value = match section.get_mut(name).map(|found| &found.value) {
        Some(before @ (Value::Flag(_) | Value::Whole(_) | Value::Number(_) | Value::Text(_))) => {
            keep_kind(before, text, &origin)?
        }
        _ => Node::parse(&Arc::from(format!("--set {setting}")), text)?.value,
    };
    let new = Node { value, origin };
    if let Some(found) = section.get_mut(name) {
        *found = new;
    } else if let Value::Section(all) = &mut section.value {
        all.push((name.to_owned(), new));
    }
    Ok(())
}

fn keep_kind(before: &Value, text: &str, origin: &Origin) -> Result<Value, ScenarioError> {
    let refused = || origin.wrong(format!("expected {}, got {text:?}", before.is_a()));
    before.same_kind(text).ok_or_else(refused)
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
        let found =
            names.and_then(|names| names.iter().try_fold(&mut *root, |node, name| node.get_mut(name)));
        let Some(found) = found else {
            let near = known::near(root, &parts.join("."));
            return Err(ScenarioError::Unknown { at: origin, path, near });
        };
        let value = keep_kind(&found.value, text, &origin)?;
        *found = Node { value, origin };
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
