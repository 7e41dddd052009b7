//! Finds the logical types that give a number or bytes their meaning.
//!
//! Readers apply their own unit to the value that was written, so a change of unit silently changes every value.

use serde_json::{Map, Value};

/// The logical types that have no attributes. Each has its own unit, origin or layout.
const SIMPLE: [&str; 12] = [
    "date",
    "time-millis",
    "time-micros",
    "timestamp-millis",
    "timestamp-micros",
    "timestamp-nanos",
    "local-timestamp-millis",
    "local-timestamp-micros",
    "local-timestamp-nanos",
    "duration",
    "big-decimal",
    "uuid",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Simple(&'static str),
    Decimal { precision: u64, scale: u64 },
}

impl Unit {
    /// Returns the unit in the attributes of a primitive or fixed type.
    pub(super) fn of(attributes: &Map<String, Value>) -> Option<Self> {
        let number = |key| attributes.get(key).and_then(Value::as_u64).unwrap_or(0);
        match attributes.get("logicalType")?.as_str()? {
            "decimal" => Some(Self::Decimal { precision: number("precision"), scale: number("scale") }),
            logical => SIMPLE.into_iter().find(|known| *known == logical).map(Self::Simple),
        }
    }

    /// Returns `true` if every value in the unit `written` is the same value in this one.
    pub(super) fn can_read(self, written: Self) -> bool {
        match (self, written) {
            (
                Self::Decimal { precision, scale },
                Self::Decimal { precision: digits, scale: written_scale },
            ) => scale == written_scale && precision >= digits,
            _ => self == written,
        }
    }
}

impl std::fmt::Display for Unit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Simple(name) => f.write_str(name),
            Self::Decimal { precision, scale } => {
                write!(f, "a decimal of precision {precision} and scale {scale}")
            }
        }
    }
}
