//! Refuses the values of a primitive type that its logical type does not have. Consumers could not convert them.

use serde_json::Value;

use super::decimal::refuse_number_text;

const MILLISECONDS_PER_DAY: i64 = 86_400_000;

/// Checks `value` against the logical type in `definition`. Decimals have [their own rules](super::decimal).
pub(super) fn check(definition: &Value, value: &Value) -> Result<(), String> {
    let text = value.as_str().unwrap_or_default();
    match (definition["type"].as_str(), definition["logicalType"].as_str()) {
        (Some("int"), Some("time-millis")) => check_time_of_day(value, MILLISECONDS_PER_DAY),
        (Some("long"), Some("time-micros")) => check_time_of_day(value, 1_000 * MILLISECONDS_PER_DAY),
        (Some("string"), Some("uuid")) if !is_uuid(text) => {
            Err("expected a UUID, as groups of 8, 4, 4, 4 and 12 hexadecimal digits".to_owned())
        }
        (Some("bytes"), Some("big-decimal")) => refuse_number_text(
            text.as_bytes(),
            "give a big-decimal in Avro's encoding of its bytes and scale",
        ),
        _ => Ok(()),
    }
}

fn check_time_of_day(value: &Value, units_per_day: i64) -> Result<(), String> {
    if value.as_i64().is_some_and(|time| (0..units_per_day).contains(&time)) {
        return Ok(());
    }
    Err(format!("expected a time of day, from 0 to {}", units_per_day - 1))
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}
