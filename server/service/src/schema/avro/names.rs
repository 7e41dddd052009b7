//! Validates the names in a definition, and escapes them for the `apache-avro` parser.

use std::fmt::Write;

use crate::schema::Error;

/// The maximum length of a name, including its namespace.
const MAX_NAME_BYTES: usize = 1_024;
/// Precedes the hexadecimal digits of an escaped character.
const ESCAPE: &str = "_u";
const ESCAPE_DIGITS: usize = 6;

pub(super) fn check_length(name: &str) -> Result<(), Error> {
    if (1..=MAX_NAME_BYTES).contains(&name.len()) {
        return Ok(());
    }
    Err(Error::invalid(format!("a name must be 1 to {MAX_NAME_BYTES} bytes long: {name:?}")))
}

/// Checks the name of a field or a symbol, or that of a type without its namespace.
pub(super) fn check(name: &str) -> Result<(), Error> {
    check_length(name)?;
    let is_allowed = |char: char| char.is_alphanumeric() || char == '_' || char == '$';
    if name.chars().all(is_allowed) && !name.starts_with(|char: char| char.is_ascii_digit()) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "the name {name:?} must have only letters, digits, `_` and `$`, and not start with a digit"
    )))
}

/// Returns the full name of the type `name` in `namespace`.
pub(super) fn qualify(name: &str, namespace: &str) -> Result<String, Error> {
    let is_qualified = name.contains('.') || namespace.is_empty();
    let full_name = if is_qualified {
        name.strip_prefix('.').unwrap_or(name).to_owned()
    } else {
        format!("{namespace}.{name}")
    };
    check_length(&full_name)?;
    Ok(full_name)
}

/// Splits a full name into its namespace and its short name.
pub(super) fn split(full_name: &str) -> (&str, &str) {
    full_name.rsplit_once('.').unwrap_or(("", full_name))
}

/// Returns a name that the parser accepts. Different names stay different.
pub(super) fn escape(name: &str) -> String {
    name.char_indices().fold(String::new(), |mut escaped, (index, char)| {
        let is_plain = char.is_ascii_alphabetic() || char == '_' || char.is_ascii_digit() && index > 0;
        if is_plain && !name[index..].starts_with(ESCAPE) {
            escaped.push(char);
        } else {
            let _infallible = write!(escaped, "{ESCAPE}{:0ESCAPE_DIGITS$x}", u32::from(char));
        }
        escaped
    })
}

/// Restores the [escaped](escape) names in `text`.
pub(super) fn unescape(text: &str) -> String {
    let mut parts = text.split(ESCAPE);
    let start = parts.next().unwrap_or_default().to_owned();
    parts.fold(start, |restored, part| {
        let decoded = part.split_at_checked(ESCAPE_DIGITS).and_then(|(digits, rest)| {
            Some(format!("{}{rest}", char::from_u32(u32::from_str_radix(digits, 16).ok()?)?))
        });
        restored + &decoded.unwrap_or_else(|| format!("{ESCAPE}{part}"))
    })
}
