//! Decides whether a reader can use the default of a field that the writer does not have.

use apache_avro::Schema;
use apache_avro::schema::RecordField;
use serde_json::{Map, Value};

use super::names;
use super::resolve::Side;
use crate::schema::check::{Budget, Strictness};

/// The maximum nesting of a default. Without it, a record's default that includes itself would not end.
const MAX_DEPTH: usize = 128;

/// Returns `true` if Java's `Double.parseDouble` accepts `text`.
pub(super) fn is_java_number(text: &str) -> bool {
    let text = text.trim_matches(|char| char <= ' ');
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if matches!(unsigned, "NaN" | "Infinity") {
        return true;
    }
    let number = unsigned.to_ascii_lowercase();
    let number = number.strip_suffix(['f', 'd']).unwrap_or(&number);
    let (radix, parts) = match number.strip_prefix("0x") {
        Some(hexadecimal) => (16, hexadecimal.split_once('p')),
        None => (10, number.split_once('e').or(Some((number, "0")))),
    };
    let are_digits = |text: &str, radix| !text.is_empty() && text.chars().all(|char| char.is_digit(radix));
    parts.is_some_and(|(mantissa, exponent)| {
        are_digits(&mantissa.replacen('.', "", 1), radix)
            && are_digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent), 10)
    })
}

/// Returns `true` if `field` of `reader` has a default that fits its type. Fails if `budget` runs out.
///
/// In a stored schema, the default must only be the right kind of JSON value.
pub(super) fn is_usable<'a>(
    reader: &Side<'a>,
    field: &'a RecordField,
    strictness: Strictness,
    budget: &mut Budget,
) -> Result<bool, String> {
    let Some(default) = reader.avro.default_of(field) else { return Ok(false) };
    if strictness == Strictness::New {
        let mut fits = |pass| Checker { reader, pass, budget }.fits(&field.schema, default, 0);
        return Ok(fits(Pass::Validate)? && fits(Pass::Encode)?);
    }
    let types = match &field.schema {
        Schema::Union(union) => union.variants(),
        single => std::slice::from_ref(single),
    };
    budget.spend(types.len())?;
    Ok(types.iter().any(|schema| has_kind(reader.follow(schema), default)))
}

fn has_kind(schema: &Schema, value: &Value) -> bool {
    match schema {
        Schema::Null => value.is_null(),
        Schema::Boolean => value.is_boolean(),
        Schema::Int | Schema::Long => value.is_i64(),
        Schema::Float | Schema::Double => value.is_number() || value.is_string(),
        Schema::Array(_) => value.is_array(),
        Schema::Map(_) | Schema::Record(_) => value.is_object(),
        _ => value.is_string(),
    }
}

/// Pulsar validates a default, and then encodes it by other rules. Both must succeed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Any branch of a union may fit, and any string fits an enum.
    Validate,
    /// A union's first complex type is selected whatever the value, unless an earlier branch fits. A record,
    /// array or map then takes a value of another kind for an empty one.
    Encode,
}

struct Checker<'a, 'b> {
    reader: &'b Side<'a>,
    pass: Pass,
    budget: &'b mut Budget,
}

impl<'a> Checker<'a, '_> {
    fn fits_union(&mut self, branches: &'a [Schema], value: &'a Value, depth: usize) -> Result<bool, String> {
        for branch in branches {
            let is_complex = matches!(
                self.reader.follow(branch),
                Schema::Record(_) | Schema::Enum(_) | Schema::Array(_) | Schema::Map(_)
            );
            let fits = self.fits(branch, value, depth)?;
            if fits || is_complex && self.pass == Pass::Encode {
                return Ok(fits);
            }
        }
        Ok(false)
    }

    /// Returns `true` if `value` is a value of `schema`.
    fn fits(&mut self, schema: &'a Schema, value: &'a Value, depth: usize) -> Result<bool, String> {
        self.budget.spend(1)?;
        let (avro, entries) = (self.reader.avro, value.as_object().into_iter().flat_map(Map::values));
        let inner: Box<dyn Iterator<Item = (&Schema, Option<&Value>)>> = match self.reader.follow(schema) {
            _ if depth > MAX_DEPTH => return Ok(false),
            Schema::Union(union) => return self.fits_union(union.variants(), value, depth),
            schema if self.pass == Pass::Validate && !has_kind(schema, value) => return Ok(false),
            Schema::Enum(schema) if self.pass == Pass::Encode => {
                let symbol = value.as_str().unwrap_or_default();
                self.budget.spend(schema.symbols.len() + symbol.len())?;
                return Ok(schema.symbols.contains(&names::escape(symbol)));
            }
            Schema::Array(array) => {
                let items = value.as_array().into_iter().flatten().chain(entries);
                Box::new(items.map(|item| (&*array.items, Some(item))))
            }
            Schema::Map(map) => Box::new(entries.map(|entry| (&*map.types, Some(entry)))),
            Schema::Record(record) => Box::new(record.fields.iter().map(move |field| {
                (&field.schema, value.get(avro.name_of(field)).or_else(|| avro.default_of(field)))
            })),
            Schema::Int => return Ok(value.as_i64().is_some_and(|int| i32::try_from(int).is_ok())),
            Schema::Float | Schema::Double => return Ok(value.is_number()),
            schema => return Ok(has_kind(schema, value)),
        };
        for (schema, value) in inner {
            if !value.map_or(Ok(false), |value| self.fits(schema, value, depth + 1))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
