//! Parses numbers, and refuses the text that parsing would change.

use std::collections::HashSet;
use std::fmt::Display;
use std::str::FromStr;

use serde_json::Number;

/// The number of significant digits that survive any conversion to `f64` and back.
pub(super) const EXACT_DIGITS: usize = f64::DIGITS as usize;

/// The numbers of a JSON text that may have lost digits when they were parsed, as the bits of their `f64`.
#[derive(Default)]
pub(super) struct LongNumbers(HashSet<u64>);

impl LongNumbers {
    fn add_if_long(&mut self, text: &str, value: f64) {
        let mantissa = text.split(['e', 'E']).next().unwrap_or(text);
        let digits = mantissa.trim_matches(['-', '0', '.']).bytes().filter(u8::is_ascii_digit).count();
        if digits > EXACT_DIGITS || value.is_subnormal() {
            self.0.insert(value.to_bits());
        }
    }

    pub(super) fn contains(&self, number: &Number) -> bool {
        !number.is_i64() && number.as_f64().is_some_and(|value| self.0.contains(&value.to_bits()))
    }
}

/// Parses a floating-point number. Returns `None` if it is out of range, or an integer that `T` would change.
///
/// A fraction becomes the nearest value, because few have a binary form.
pub(super) fn real<T: FromStr + Display + Into<f64> + Copy>(text: &str) -> Option<T> {
    let value: T = text.parse().ok()?;
    let magnitude = value.into().abs();

    if magnitude == 0.0 || !magnitude.is_finite() {
        let mantissa = text.split(['e', 'E']).next()?;
        return (!mantissa.contains(|char| matches!(char, '1'..='9'))).then_some(value);
    }

    // Programs print a large value either with all its digits, or with the fewest that identify it.
    let digits = text.trim_start_matches(['+', '-', '0']);
    let is_preserved = text.contains(['.', 'e', 'E'])
        || digits == value.to_string().trim_start_matches('-')
        || digits == format!("{magnitude:.0}");
    is_preserved.then_some(value)
}

/// Checks that parsing preserves the numbers of the valid JSON `text`. The error says which it does not.
pub(super) fn check_numbers(text: &str) -> Result<LongNumbers, String> {
    let mut long_numbers = LongNumbers::default();
    let mut rest = text;
    while let Some(start) = rest.find(|char| matches!(char, '"' | '-' | '0'..='9')) {
        rest = &rest[start..];
        let length = if rest.starts_with('"') {
            string_length(rest.as_bytes())
        } else {
            let number = rest.split([',', ']', '}']).next().unwrap_or(rest).trim_end();
            if number.parse::<i64>().is_err() {
                let value =
                    real(number).ok_or_else(|| format!("no Avro type can hold the number {number:.40}"))?;
                long_numbers.add_if_long(number, value);
            }
            number.len()
        };
        rest = &rest[length..];
    }
    Ok(long_numbers)
}

/// Returns the length of the valid JSON string at the start of `text`, with its quotes.
fn string_length(text: &[u8]) -> usize {
    let mut index = 1;
    while text[index] != b'"' {
        index += if text[index] == b'\\' { 2 } else { 1 };
    }
    index + 1
}
