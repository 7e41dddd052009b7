//! Decides what happens to the fields of a request that Folio does not know.
//!
//! Pulsar's admin clients send every field of an object, with a default for those that the user has not set.
//! A newer client's default cannot be told from a choice, so it is ignored with a warning.

use serde_json::Value;

/// The number of edits within which an unknown name counts as a misspelling.
const MAX_TYPOS: usize = 2;
/// The maximum length of the list of names in a warning, in characters.
const MAX_LOGGED_CHARS: usize = 500;

/// Returns `true` if `value` asks for nothing: it is `null`, `false` or empty, or has only such fields.
pub fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_unset),
        Value::Bool(true) | Value::Number(_) => false,
    }
}

/// Removes the case and the punctuation of a name.
fn normalize(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

fn misspelt<'a>(field: &str, known: &[&'a str]) -> Option<&'a str> {
    let field = normalize(field);
    let candidates = known.iter().map(|name| (normalize(name), *name));
    let distances = candidates
        .filter(|(normal, _)| normal.len().abs_diff(field.len()) <= MAX_TYPOS)
        .map(|(normal, name)| (strsim::osa_distance(&field, &normal), name));
    distances.min().filter(|(distance, _)| *distance <= MAX_TYPOS).map(|(_, name)| name)
}

/// Logs a warning that names the `fields` of `subject` that are set but not `known`.
///
/// Fails instead if one misspells a known field, or has a list or an object, which no default is. Neither the
/// warning nor the error contains a value, which may be a secret.
pub fn ignore<'a>(
    subject: &str,
    fields: impl IntoIterator<Item = (&'a String, &'a Value)>,
    known: &[&str],
) -> Result<(), String> {
    let mut ignored = Vec::new();
    for (field, value) in fields {
        // An object such as `{"allowAutoTopicCreation": false}` may be a choice.
        let has_fields = value.as_object().is_some_and(|fields| !fields.is_empty());
        if known.contains(&field.as_str()) || is_unset(value) && !has_fields {
            continue;
        }
        if let Some(name) = misspelt(field, known) {
            return Err(format!("unknown field `{field}`; did you mean `{name}`?"));
        }
        if (value.is_array() || has_fields) && !is_unset(value) {
            return Err(format!("unknown field `{field}`"));
        }
        ignored.push(field);
    }
    if !ignored.is_empty() {
        let names = format!("{ignored:?}");
        tracing::warn!("ignoring unknown fields of {subject}: {names:.MAX_LOGGED_CHARS$}");
    }
    Ok(())
}
