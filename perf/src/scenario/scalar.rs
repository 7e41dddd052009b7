//! Parses the value of a setting, in the same way for files, `--set` and environment variables.

use super::{Origin, ScenarioError, Value};
use crate::kind::Sharing;

const KIB: f64 = 1024.0;
const MIB: f64 = KIB * KIB;
/// Integers up to this size are exact as `f64`, with precision to spare for detecting a fraction.
const MAX_SCALED: f64 = 1e13;

/// What a numeric setting measures.
#[derive(Clone, Copy)]
enum Quantity {
    Count,
    Rate,
    Fraction,
    Seconds,
    Micros,
    Bytes,
    Mebibytes,
}

impl Quantity {
    fn of(path: &str) -> Self {
        match path {
            "rate" => Self::Rate,
            "restarts.fraction" => Self::Fraction,
            "broker.cache" => Self::Mebibytes,
            _ if path.ends_with("seconds") || path.ends_with("Seconds") => Self::Seconds,
            _ if path.ends_with("Micros") => Self::Micros,
            _ if path.ends_with("Bytes") || path.ends_with("Watermark") => Self::Bytes,
            _ => Self::Count,
        }
    }

    /// Converts `number` with a lowercase `suffix` to the setting's unit, if the suffix applies to it.
    fn scale(self, number: f64, suffix: &str) -> Option<f64> {
        Some(match (self, suffix) {
            (_, "") | (Self::Bytes, "b" | "bytes") | (Self::Micros, "us" | "µs" | "μs") => number,
            (Self::Count, "k") | (Self::Micros, "ms") => number * 1e3,
            (Self::Count, "m") | (Self::Micros, "s" | "sec" | "second" | "seconds") => number * 1e6,
            (Self::Count, "g") => number * 1e9,
            (Self::Micros, "m" | "min" | "minute" | "minutes") => number * 60e6,
            (Self::Micros, "h" | "hour" | "hours") => number * 3600e6,
            (Self::Bytes, "kib") => number * KIB,
            (Self::Bytes, "mib") => number * MIB,
            (Self::Bytes, "gib") => number * MIB * KIB,
            (Self::Fraction, "%") => number / 100.0,
            (Self::Rate, _) => Self::Count.scale(number, suffix.strip_suffix("/s").unwrap_or(suffix))?,
            (Self::Seconds, _) => Self::Micros.scale(number, suffix)? / 1e6,
            (Self::Mebibytes, _) => Self::Bytes.scale(number, suffix)? / MIB,
            _ => return None,
        })
    }

    fn description(self) -> &'static str {
        match self {
            Self::Count => "an integer such as 500, 10k or 1e6",
            Self::Rate => "a whole number of messages per second such as 500 or 30k",
            Self::Fraction => "a fraction such as 0.1 or 10%",
            Self::Seconds => "a number of seconds such as 1.5, 500ms or 2min",
            Self::Micros => "a whole number of microseconds such as 50 or 2ms",
            Self::Bytes => "a whole number of bytes such as 128, 64KiB or 1MiB",
            Self::Mebibytes => "a whole number of MiB such as 64, 64MiB or 1GiB",
        }
    }
}

/// Returns the unit of an integer setting with a leading space, or an empty string if it has none.
pub(crate) fn unit(path: &str) -> &'static str {
    match Quantity::of(path) {
        Quantity::Micros => " microseconds",
        Quantity::Bytes => " bytes",
        Quantity::Mebibytes => " MiB",
        _ => "",
    }
}

/// Returns `true` if the setting takes any text, which must be preserved exactly.
pub(super) fn is_free_text(path: &str) -> bool {
    matches!(path, "description" | "broker.folder")
}

/// Parses `typed` as the setting at `path`, which has the same type as `like`.
pub(super) fn parse(path: &str, like: &Value, typed: &str, origin: &Origin) -> Result<Value, ScenarioError> {
    if is_free_text(path) {
        return Ok(Value::Text(typed.to_owned()));
    }
    let text = typed.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    let text = unquoted.unwrap_or(text).to_lowercase();
    let quantity = Quantity::of(path);
    let value = match like {
        Value::Text(_) => Ok(Value::Text(choice(text))),
        Value::Flag(_) => flag(&text).map(Value::Flag).ok_or(like.is_a()),
        Value::Whole(_) => match integer(&text, quantity) {
            None if number(&text, quantity).is_some_and(|number| number > MAX_SCALED) => {
                return Err(origin.wrong(format!("`{path}` is too large, got {typed:?}")));
            }
            _ if is_ambiguous(&text, quantity) => {
                let expected = quantity.description();
                return Err(origin.wrong(format!(
                    "`{path}` must be {expected}, got {typed:?}, which is ambiguous: the point could be a \
                     thousands separator"
                )));
            }
            whole => whole.map(Value::Whole).ok_or(quantity.description()),
        },
        Value::Number(_) => number(&text, quantity).map(Value::Number).ok_or(quantity.description()),
        _ => Err("a mapping of `name: value` lines, with a space after the colon"),
    };
    value.map_err(|expected| origin.wrong(format!("`{path}` must be {expected}, got {typed:?}")))
}

/// Returns the canonical spelling of a lowercase choice. Only subscription types have several words.
fn choice(text: String) -> String {
    let letters = |name: &str| name.replace(['-', '_', ' '], "");
    let known = Sharing::NAMES.into_iter().find(|(name, _)| letters(name) == letters(&text));
    known.map_or(text, |(name, _)| name.to_owned())
}

fn flag(text: &str) -> Option<bool> {
    match text {
        "true" | "yes" | "on" => Some(true),
        "false" | "no" | "off" => Some(false),
        _ => None,
    }
}

fn number(text: &str, quantity: Quantity) -> Option<f64> {
    let end = text.find(|c: char| !c.is_ascii_digit() && !"+-._e".contains(c)).unwrap_or(text.len());
    let (digits, suffix) = text.split_at(end);
    quantity.scale(digits.replace('_', "").parse().ok()?, suffix.trim()).filter(|number| number.is_finite())
}

/// Returns `true` if the point in a count or size could be a thousands separator, as in `1.000k`.
fn is_ambiguous(text: &str, quantity: Quantity) -> bool {
    let Some((whole, rest)) = text.trim_start_matches('+').split_once('.') else { return false };
    let suffix = rest.trim_start_matches(|c: char| c.is_ascii_digit());
    !matches!(quantity, Quantity::Micros)
        && matches!(whole.parse::<u16>(), Ok(1..=999))
        && rest.len() - suffix.len() == 3
        && !suffix.starts_with('e')
}

#[expect(clippy::cast_possible_truncation, reason = "the value is checked to be a small integer")]
fn integer(text: &str, quantity: Quantity) -> Option<i64> {
    if let Value::Whole(whole) = Value::plain(text) {
        return Some(whole);
    }
    // `1.000` is 1 or 1000 depending on the locale, so a point requires an exponent or a multiplier.
    let scaled = number(text, quantity)?;
    let mantissa = text.split(|c: char| !c.is_ascii_digit() && !"+-._".contains(c)).next()?;
    if mantissa.contains('.') && number(mantissa, quantity) == Some(scaled) {
        return None;
    }
    let is_whole = (scaled - scaled.round()).abs() <= scaled.abs() * 2.0 * f64::EPSILON;
    (is_whole && scaled.abs() <= MAX_SCALED).then_some(scaled.round() as i64)
}
