//! Converts the texts of options to JSON, with the units of `pulsar-admin`.

use serde_json::{Value, json};

/// How many values an option takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Arity {
    /// None, or `true` or `false` after `=`.
    Flag,
    One,
    /// The option can be repeated. Its lists or objects are joined.
    Many,
}

/// The type of an option's value.
#[derive(Clone, Copy)]
pub struct Kind {
    /// The placeholder in the help.
    pub name: &'static str,
    pub arity: Arity,
    /// If there are any, the text must be one of these, in any case. `parse` gets it as it is spelled here.
    pub choices: &'static [&'static str],
    pub parse: fn(&str) -> Result<Value, String>,
}

impl Kind {
    pub const fn new(name: &'static str, parse: fn(&str) -> Result<Value, String>) -> Self {
        Self { name, arity: Arity::One, choices: &[], parse }
    }

    pub const fn choice(choices: &'static [&'static str]) -> Self {
        Self { name: "NAME", choices, ..TEXT }
    }

    const fn many(self) -> Self {
        Self { arity: Arity::Many, ..self }
    }
}

pub const TEXT: Kind = Kind::new("TEXT", |text| Ok(text.into()));
pub const FILE: Kind = Kind { name: "FILE", ..TEXT };
pub const FLAG: Kind = Kind { arity: Arity::Flag, ..Kind::new("BOOL", |text| flag(text).map(Value::from)) };
/// A flag that stands for `false`.
pub const NEGATION: Kind = Kind { parse: |text| flag(text).map(|is_set| json!(!is_set)), ..FLAG };
pub const INTEGER: Kind = Kind::new("NUMBER", |text| integer(text).map(Value::from));
pub(crate) const DECIMAL: Kind = Kind::new("NUMBER", |text| match text.trim().parse::<f64>() {
    Ok(number) if number.is_finite() => Ok(number.into()),
    _ => Err("expected a number such as 1.5".to_owned()),
});
pub(crate) const BYTES: Kind = Kind::new("SIZE", |text| bytes(text).map(Value::from));
pub const SECONDS: Kind = Kind::new("TIME", |text| time(text, 1).map(Value::from));
/// A time that is sent in milliseconds. Without a unit, the text still counts seconds.
pub const MILLISECONDS: Kind = Kind::new("TIME", |text| time(text, 1_000).map(Value::from));
pub const LIST: Kind =
    Kind::new("A,B", |text| Ok(text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()))
        .many();
pub const PAIRS: Kind = Kind::new("KEY=VALUE", |text| match text.split_once('=') {
    Some((key, value)) if !key.is_empty() => Ok(json!({ key: value })),
    _ => Err("expected KEY=VALUE".to_owned()),
})
.many();

pub fn flag(text: &str) -> Result<bool, String> {
    text.trim().to_ascii_lowercase().parse().map_err(|_| "expected true or false".to_owned())
}

fn integer(text: &str) -> Result<i64, String> {
    text.trim().parse().map_err(|_| "expected a whole number of at most 63 bits".to_owned())
}

/// Parses a whole number that may end in the letter of a unit, and multiplies it by the unit.
fn with_unit(text: &str, units: &[(char, i64)]) -> Option<i64> {
    let text = text.trim().to_ascii_lowercase();
    let unit = units.iter().find_map(|(letter, factor)| Some((text.strip_suffix(*letter)?, *factor)));
    let (digits, factor) = unit.unwrap_or((&text, 1));
    digits.parse::<i64>().ok()?.checked_mul(factor)
}

pub(crate) fn bytes(text: &str) -> Result<i64, String> {
    with_unit(text, &[('k', 1 << 10), ('m', 1 << 20), ('g', 1 << 30), ('t', 1 << 40)]).ok_or_else(|| {
        "expected a whole number of bytes below 2^63, such as 4096, 100K, 10M, 16G or 2T".to_owned()
    })
}

/// Parses a time, and returns it in units of which a second has `per_second`.
pub(crate) fn time(text: &str, per_second: i64) -> Result<i64, String> {
    const DAY: i64 = 86_400;
    with_unit(text, &[('s', 1), ('m', 60), ('h', 3_600), ('d', DAY), ('w', 7 * DAY), ('y', 365 * DAY)])
        .and_then(|seconds| seconds.checked_mul(per_second))
        .ok_or_else(|| {
            "expected a whole number of seconds, or a time such as 90s, 5m, 3h, 2d, 1w or 1y".to_owned()
        })
}
