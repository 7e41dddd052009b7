//! Finds the logical types that give a number its unit.
//!
//! Readers apply their own unit to the number that was written, so a change of unit silently changes every value.

use serde_json::Value;

/// The logical types of times. Each counts in another unit, or from another origin.
const TIMES: [&str; 9] = [
    "date",
    "time-millis",
    "time-micros",
    "timestamp-millis",
    "timestamp-micros",
    "timestamp-nanos",
    "local-timestamp-millis",
    "local-timestamp-micros",
    "local-timestamp-nanos",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Time(&'static str),
    Decimal { scale: u64 },
}

impl std::fmt::Display for Unit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Time(name) => f.write_str(name),
            Self::Decimal { scale } => write!(f, "a decimal of scale {scale}"),
        }
    }
}

/// Returns the unit in the type of a field, unless it has several. The fields of a record in it have their own.
pub(super) fn of(schema: &Value) -> Option<Unit> {
    if let Value::Array(branches) = schema {
        let mut units = branches.iter().filter_map(of);
        let first = units.next()?;
        return units.all(|unit| unit == first).then_some(first);
    }

    match (schema["type"].as_str()?, schema["logicalType"].as_str()) {
        ("array", _) => of(&schema["items"]),
        ("map", _) => of(&schema["values"]),
        (_, Some("decimal")) => Some(Unit::Decimal { scale: schema["scale"].as_u64().unwrap_or(0) }),
        (_, logical) => TIMES.into_iter().find(|time| Some(*time) == logical).map(Unit::Time),
    }
}
