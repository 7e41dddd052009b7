//! Converts payloads to readable text by their schema.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::avro::{Avro, Datums};
use super::definition::{Definition, Type};
use super::{Error, key_value};

/// A parsed schema.
pub(crate) struct Format(Kind);

enum Kind {
    /// Text, or a binary format that cannot be decoded here.
    Raw,
    Avro(Box<Avro>),
    Boolean,
    /// A big-endian integer. Dates and times are milliseconds.
    Integer,
    Real,
    /// A key and a value, each after its length.
    Pair(Box<[Self; 2]>),
}

impl Kind {
    fn of(definition: &Definition) -> Result<Self, Error> {
        Ok(match definition.kind.name().unwrap_or_default() {
            "AVRO" => Self::Avro(Box::new(Avro::parse(&definition.data)?)),
            "BOOLEAN" => Self::Boolean,
            "INT8" | "INT16" | "INT32" | "INT64" | "DATE" | "TIME" | "TIMESTAMP" => Self::Integer,
            "FLOAT" | "DOUBLE" => Self::Real,
            _ if definition.kind == Type::KEY_VALUE => {
                let [key, value] = key_value::parts(definition)?;
                match definition.properties.get(&b"kv.encoding.type"[..]) {
                    // The key is then the message's key.
                    Some(encoding) if encoding == b"SEPARATED" => Self::of(&value)?,
                    _ => Self::Pair(Box::new([Self::of(&key)?, Self::of(&value)?])),
                }
            }
            _ => Self::Raw,
        })
    }

    fn decoder(&self) -> Decoder<'_> {
        let parts = match self {
            Self::Pair(parts) => parts.iter().map(Self::decoder).collect(),
            _ => Vec::new(),
        };
        let datums = if let Self::Avro(avro) = self { Some(Datums::new(avro)) } else { None };
        Decoder { kind: self, datums, parts }
    }
}

impl Format {
    pub(crate) fn new(definition: &Definition) -> Result<Self, Error> {
        Kind::of(definition).map(Self)
    }

    /// Returns `None` if the payloads are best shown as they are.
    pub(crate) fn decoder(&self) -> Option<Decoder<'_>> {
        (!matches!(self.0, Kind::Raw)).then(|| self.0.decoder())
    }
}

/// Converts the payloads of one [`Format`] to JSON.
pub(crate) struct Decoder<'a> {
    kind: &'a Kind,
    datums: Option<Datums<'a>>,
    parts: Vec<Self>,
}

impl Decoder<'_> {
    /// Appends `payload` to `out`. It may stop once `out` is longer than `max_bytes`. The error is the cause.
    pub(crate) fn write(&self, payload: &[u8], out: &mut String, max_bytes: usize) -> Result<(), String> {
        if let Some(datums) = &self.datums {
            return datums.write(payload, out, max_bytes);
        }
        let text = match (self.kind, payload) {
            (Kind::Pair(_), _) => {
                let parts = key_value::split(payload).map_err(|_| "it must have a key and a value")?;
                for ((label, decoder), part) in
                    ["{\"key\":", ",\"value\":"].iter().zip(&self.parts).zip(parts)
                {
                    out.push_str(label);
                    decoder.write(part, out, max_bytes)?;
                }
                "}".to_owned()
            }
            (Kind::Raw, _) if str::from_utf8(payload).is_err() => {
                serde_json::json!({ "base64": STANDARD.encode(&payload[..payload.len().min(max_bytes)]) })
                    .to_string()
            }
            (Kind::Raw, _) => {
                let text = String::from_utf8_lossy(&payload[..payload.len().min(max_bytes)]);
                serde_json::json!(text).to_string()
            }
            (_, []) => "null".to_owned(),
            (Kind::Boolean, [byte]) => (*byte != 0).to_string(),
            (Kind::Integer, [first, rest @ ..]) if rest.len() < 8 => {
                let sign = i64::from(first.cast_signed());
                rest.iter().fold(sign, |value, byte| value << 8 | i64::from(*byte)).to_string()
            }
            (Kind::Real, &[a, b, c, d]) => f32::from_be_bytes([a, b, c, d]).to_string(),
            (Kind::Real, _) if payload.len() == 8 => {
                f64::from_bits(payload.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte))).to_string()
            }
            _ => return Err(format!("a value of its type cannot have {} bytes", payload.len())),
        };
        out.push_str(&text);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn decode(kind: &str, definition: &Value, payload: &[u8]) -> Result<String, String> {
        let properties = [("key.schema.type", "STRING"), ("value.schema.type", "INT16")];
        let properties = BTreeMap::from(properties.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let format = Format::new(&Definition::from_text(kind, definition.to_string(), properties).unwrap());
        let mut out = String::new();
        format.unwrap().decoder().unwrap().write(payload, &mut out, 1_000).map(|()| out)
    }

    fn order() -> Value {
        json!({ "type": "record", "name": "shop.Order$1", "fields": [
            { "name": "größe", "type": { "type": "long", "logicalType": "timestamp-millis" } },
            { "name": "note", "type": ["null", "string"] },
            { "name": "state", "type": { "type": "enum", "name": "State", "symbols": ["NEW", "BEZAHLT_É"] } },
            { "name": "tags", "type": { "type": "map", "values": { "type": "array", "items": "boolean" } } },
            { "name": "raw", "type": "bytes" },
            { "name": "id", "type": { "type": "fixed", "name": "Id", "size": 1 } },
            { "name": "price", "type": "float" },
            { "name": "next", "type": ["null", "shop.Order$1"] },
        ] })
    }

    #[test]
    fn avro_keeps_the_names_and_the_order_of_the_fields() {
        let payload = b"\x81\x01\x02\x04a\"\x02\x01\x0a\x02k\x02\x01\0\0\x04\xff\0\x07\0\0\xc0\x3f\0";
        let expected = concat!(
            r#"{"größe":-65,"note":"a\"","state":"BEZAHLT_É","tags":{"k":[true]},"#,
            r#""raw":"\u00ff\u0000","id":"\u0007","price":1.5,"next":null}"#
        );
        assert_eq!(decode("AVRO", &order(), payload).unwrap(), expected);
        assert_eq!(decode("AVRO", &order(), &payload[..9]).unwrap_err(), "the value is incomplete");
        assert_eq!(
            decode("AVRO", &order(), &[payload, &b"xy"[..]].concat()).unwrap_err(),
            "2 bytes follow the value"
        );
    }

    #[test]
    fn avro_stops_at_endless_values() {
        let nulls = json!({ "type": "array", "items": "null" });
        let text = decode("AVRO", &nulls, b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f").unwrap();
        assert!((1_001..1_010).contains(&text.len()), "{text}");
        let endless = json!({ "type": "record", "name": "A", "fields": [{ "name": "a", "type": "A" }] });
        assert_eq!(decode("AVRO", &endless, b"").unwrap_err(), "the value is nested too deeply");
    }

    #[test]
    fn numbers_and_pairs_are_decoded() {
        let none = Value::Null;
        assert_eq!(decode("INT32", &none, &(-2_i32).to_be_bytes()).unwrap(), "-2");
        assert_eq!(decode("INT64", &none, &i64::MAX.to_be_bytes()).unwrap(), i64::MAX.to_string());
        assert_eq!(decode("DOUBLE", &none, &0.25_f64.to_be_bytes()).unwrap(), "0.25");
        assert_eq!(decode("FLOAT", &none, b"abc").unwrap_err(), "a value of its type cannot have 3 bytes");
        let pair = decode("KEY_VALUE", &json!({ "key": "", "value": "" }), b"\0\0\0\x01k\0\0\0\x02\x01\0");
        assert_eq!(pair.unwrap(), r#"{"key":"k","value":256}"#);
    }

    proptest! {
        #[test]
        fn decoded_avro_is_valid_json(payload in proptest::collection::vec(0_u8..4, 0..40)) {
            let items = json!({ "type": "array", "items": ["null", { "type": "map", "values": "string" }] });
            for definition in [order(), items] {
                if let Ok(text) = decode("AVRO", &definition, &payload) {
                    prop_assert!(serde_json::from_str::<Value>(&text).is_ok(), "{text}");
                }
            }
        }
    }
}
