//! Converts JSON values between types, as Pulsar does for requests.
//!
//! | Expected | Also accepted |
//! |---|---|
//! | An integer | `"3"`, and a whole number such as `3.0` |
//! | A boolean | `"true"` and `"false"` in any case, 1 and 0 |
//! | A string | A number or a boolean, exactly as it is written |
//!
//! Unlike Pulsar, it never drops a fraction or reads `""` as 0, because 0 often means "retain nothing".
//! Serde buffers flattened fields and untagged enums, so their values are not converted.

use std::collections::BTreeMap;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Error, Value};

/// The magnitude from which a floating-point number no longer identifies one integer.
const MAX_EXACT_FLOAT: f64 = 9_007_199_254_740_992.0;

/// Parses JSON text. The error names the field at fault.
pub fn from_slice<T: DeserializeOwned>(text: &[u8]) -> Result<T, String> {
    serde_json::from_slice(text)
        .or_else(|_| convert(serde_json::from_slice(text).map_err(|error| error.to_string())?))
}

/// Converts `value`. The error names the field at fault.
pub fn from_value<T: DeserializeOwned>(value: &Value) -> Result<T, String> {
    T::deserialize(value).or_else(|_| convert(&to_raw_value(value).map_err(|error| error.to_string())?))
}

fn convert<T: DeserializeOwned>(raw: &RawValue) -> Result<T, String> {
    serde_path_to_error::deserialize(Lenient(raw)).map_err(|error| error.to_string())
}

/// Holds the text of a value, so that a number that becomes a string keeps its digits.
#[derive(Clone, Copy)]
struct Lenient<'de>(&'de RawValue);

impl Lenient<'_> {
    fn value(self) -> Result<Value, Error> {
        serde_json::from_str(self.0.get())
    }

    /// Returns the integer that the value stands for, or else the value.
    #[expect(clippy::cast_possible_truncation, reason = "the number is whole and in range")]
    fn integer(self) -> Result<Value, Error> {
        let value = self.value()?;
        let integer = if let Value::String(text) = &value {
            text.trim().parse::<i64>().ok()
        } else {
            let is_exact = |number: &f64| number.fract() == 0.0 && number.abs() < MAX_EXACT_FLOAT;
            value.as_f64().filter(is_exact).map(|number| number as i64)
        };
        Ok(integer.map_or(value, Value::from))
    }
}

impl<'de> IntoDeserializer<'de, Error> for Lenient<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! integers {
    ($($method:ident)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.integer()?.$method(visitor)
        }
    )+};
}

impl<'de> Deserializer<'de> for Lenient<'de> {
    type Error = Error;

    integers!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);
    integers!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);
    forward_to_deserialize_any!(f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct identifier);

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.value()?.deserialize_any(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let value = self.value()?;
        let is = |name| value.as_str().is_some_and(|text| text.trim().eq_ignore_ascii_case(name));
        match (is("true") || value == 1, is("false") || value == 0) {
            (false, false) => value.deserialize_bool(visitor),
            (flag, _) => visitor.visit_bool(flag),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_string(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.get().starts_with(['"', '[', '{', 'n']) {
            self.deserialize_any(visitor)
        } else {
            visitor.visit_str(self.0.get())
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.get() == "null" { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if !self.0.get().starts_with('[') {
            return self.deserialize_any(visitor);
        }
        let items: Vec<&RawValue> = serde_json::from_str(self.0.get())?;
        SeqDeserializer::new(items.into_iter().map(Lenient)).deserialize_any(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if !self.0.get().starts_with('{') {
            return self.deserialize_any(visitor);
        }
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(self.0.get())?;
        MapDeserializer::new(fields.into_iter().map(|(name, raw)| (name, Lenient(raw))))
            .deserialize_any(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.value()?.deserialize_enum(name, variants, visitor)
    }
}
