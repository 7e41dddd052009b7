//! Avro's `decimal`: an unscaled integer, in big-endian two's complement.
//!
//! Avro's JSON encoding gives these bytes as a string, so every encoder writes 125.94 at scale 2 as `"12"`. A string
//! therefore cannot stand for its digits. A JSON number can, because that encoding never uses one for a decimal.

use serde_json::{Number, Value};

use crate::admin::produce::exact::{EXACT_DIGITS, LongNumbers};

/// Returns `true` if `bytes` spell a number such as `12.50` or `0x04e2`.
///
/// Shorter texts and plain digits do not count, because they are also the bytes of everyday amounts.
fn spells_number(bytes: &[u8]) -> bool {
    let Some(text) = str::from_utf8(bytes).ok().filter(|text| text.len() >= 4) else { return false };
    let is_number =
        |digits: &str, radix| !digits.is_empty() && digits.chars().all(|char| char.is_digit(radix));

    match text.strip_prefix('-').unwrap_or(text).split_once('.') {
        Some((whole, fraction)) => is_number(whole, 10) && is_number(fraction, 10),
        None => text.strip_prefix("0x").is_some_and(|digits| is_number(digits, 16)),
    }
}

/// Returns `number` times ten to the power of `scale`, or `None` if that is a fraction or is out of range.
fn unscaled(number: &Number, scale: i64) -> Option<i128> {
    // This has the fewest digits that identify the value, and no exponent.
    let text = match number.as_i64() {
        Some(integer) => integer.to_string(),
        None => number.as_f64()?.to_string(),
    };
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));

    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let zeros = u32::try_from(scale).ok()?.checked_sub(fraction.len().try_into().ok()?)?;
    digits.checked_mul(10_i128.checked_pow(zeros)?)
}

pub(super) struct Decimal {
    precision: u32,
    scale: i64,
    /// The size of a `fixed` type, or `None` for `bytes`.
    size: Option<usize>,
}

impl Decimal {
    /// Returns `None` if `definition` is not that of a decimal.
    pub(super) fn of(definition: &Value) -> Option<Self> {
        if definition["logicalType"] != "decimal" {
            return None;
        }

        Some(Self {
            precision: definition["precision"].as_u64()?.try_into().ok()?,
            scale: definition.get("scale").map_or(Some(0), Value::as_i64)?,
            size: match definition["type"].as_str()? {
                "bytes" => None,
                "fixed" => Some(definition["size"].as_u64()?.try_into().ok()?),
                _ => return None,
            },
        })
    }

    /// Returns the bytes of exactly `number`. Fails instead of rounding it.
    pub(super) fn encode(
        &self,
        number: &Number,
        long_numbers: &LongNumbers,
        max_bytes: usize,
    ) -> Result<Vec<u8>, String> {
        if long_numbers.contains(number) {
            return Err(format!("a decimal of more than {EXACT_DIGITS} digits must be given as bytes"));
        }

        let Self { precision, scale, size } = *self;
        let max_digits = precision.min(i128::MAX.ilog10());
        let unscaled = unscaled(number, scale)
            .filter(|unscaled| unscaled.unsigned_abs() < 10_u128.pow(max_digits))
            .ok_or_else(|| format!("{max_digits} digits at scale {scale} cannot hold {number}"))?;

        // One of the leading bits must remain, as the sign.
        let sign_bits = unscaled.leading_zeros().max(unscaled.leading_ones());
        let all_bytes = unscaled.to_be_bytes();
        let shortest = &all_bytes[(sign_bits as usize - 1) / 8..];

        let size = size.unwrap_or(shortest.len());
        if size > max_bytes {
            return Err("the value is too large".to_owned());
        }
        let padding =
            size.checked_sub(shortest.len()).ok_or_else(|| format!("{size} bytes cannot hold {number}"))?;

        let mut bytes = vec![if unscaled < 0 { 0xff } else { 0 }; padding];
        bytes.extend_from_slice(shortest);
        Ok(bytes)
    }

    /// Fails if `bytes` exceed the precision, or are likely to be the text of a number.
    pub(super) fn check_bytes(&self, bytes: &[u8]) -> Result<(), String> {
        let [first, rest @ ..] = bytes else { return Ok(()) };

        // The margin keeps rounding from refusing the largest valid values.
        let unscaled =
            rest.iter().fold(f64::from(first.cast_signed()), |sum, byte| sum * 256.0 + f64::from(*byte));
        if unscaled.abs() > 10_f64.powf(self.precision.into()) * (1.0 + 1e-12) {
            return Err(format!(
                "expected a JSON number, or the big-endian bytes of an unscaled decimal of at most {} digits",
                self.precision
            ));
        }

        // A `fixed` type has no second encoding of the same value, so it must accept these bytes.
        if self.size.is_none() && spells_number(bytes) {
            return Err("expected the big-endian bytes of an unscaled decimal, not the text of a number; \
                        omit the quotes of a number, or put \\u0000 before bytes"
                .to_owned());
        }
        Ok(())
    }
}
