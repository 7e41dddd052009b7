//! Test sizes: small by default, raised by environment variables.

use std::str::FromStr;

/// Returns `long` if `FOLIO_LONG` is 1, and `quick` if it is 0 or unset.
pub fn quick_or_long<T>(quick: T, long: T) -> T {
    if env_number::<u8>("FOLIO_LONG").is_some_and(|value| value > 0) { long } else { quick }
}

/// Returns the number in `variable` if it is set, and otherwise [`quick_or_long`].
///
/// # Panics
/// Panics if the variable is not a number greater than 0.
pub fn count<T: FromStr + Default + PartialOrd>(variable: &str, quick: T, long: T) -> T {
    let count = env_number(variable).unwrap_or_else(|| quick_or_long(quick, long));
    assert!(count > T::default(), "{variable} must be greater than 0");
    count
}

/// Returns the number in an environment variable, or `None` if it is unset or empty.
///
/// # Panics
/// Panics if the variable is not a number.
pub fn env_number<T: FromStr>(variable: &str) -> Option<T> {
    let text = std::env::var_os(variable).filter(|text| !text.is_empty())?;
    let number = text.to_str().and_then(|text| text.parse().ok());
    assert!(number.is_some(), "{variable} must be a whole number, not `{}`", text.display());
    number
}
