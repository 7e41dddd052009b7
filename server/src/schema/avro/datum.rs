//! Converts Avro's binary encoding to JSON text.
//!
//! The decoder of `apache-avro` has only process-wide limits, and a few bytes can stand for millions of values.
//! This one stops at a limit on its output.

use std::fmt::{Display, Write};

use apache_avro::Schema;
use serde_json::json;

use super::resolve::Side;
use super::{Avro, names};

const MAX_DEPTH: usize = 100;

/// Converts the values of one schema.
pub(in crate::schema) struct Datums<'a>(Side<'a>);

impl<'a> Datums<'a> {
    pub(in crate::schema) fn new(avro: &'a Avro) -> Self {
        Self(Side::new(avro))
    }

    /// Appends the value in `data` to `out`, and stops once that is longer than `max_bytes`.
    ///
    /// A union is written as its value, and bytes as a hexadecimal string. The error is the cause.
    pub(in crate::schema) fn write(
        &self,
        data: &[u8],
        out: &mut String,
        max_bytes: usize,
    ) -> Result<(), String> {
        let mut reader = Reader { side: &self.0, data, out, max_bytes };
        match reader.value(&self.0.avro.root, 0) {
            Ok(()) if !reader.data.is_empty() => Err(format!("{} bytes follow the value", reader.data.len())),
            Ok(()) | Err(Stop::Full) => Ok(()),
            Err(Stop::Invalid(cause)) => Err(cause.to_owned()),
        }
    }
}

enum Stop {
    Full,
    Invalid(&'static str),
}

struct Reader<'a, 'b> {
    side: &'b Side<'a>,
    data: &'b [u8],
    out: &'b mut String,
    max_bytes: usize,
}

impl<'a, 'b> Reader<'a, 'b> {
    fn put(&mut self, text: impl Display) -> Result<(), Stop> {
        let _infallible = write!(self.out, "{text}");
        if self.out.len() > self.max_bytes { Err(Stop::Full) } else { Ok(()) }
    }

    fn take(&mut self, length: usize) -> Result<&'b [u8], Stop> {
        self.data.split_off(..length).ok_or(Stop::Invalid("the value is incomplete"))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Stop> {
        Ok(self.take(N)?.try_into().expect("the slice has this length"))
    }

    fn long(&mut self) -> Result<i64, Stop> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err(Stop::Invalid("an integer is too long"))
    }

    fn size(&mut self) -> Result<usize, Stop> {
        self.long()?.try_into().map_err(|_| Stop::Invalid("a length or an index is negative"))
    }

    fn bytes(&mut self) -> Result<&'b [u8], Stop> {
        self.size().and_then(|length| self.take(length))
    }

    fn string(&mut self) -> Result<(), Stop> {
        let text = str::from_utf8(self.bytes()?).map_err(|_| Stop::Invalid("a string is not UTF-8"))?;
        self.put(json!(text.chars().take(self.max_bytes).collect::<String>()))
    }

    fn hex(&mut self, bytes: &[u8]) -> Result<(), Stop> {
        self.put("\"0x")?;
        bytes.iter().try_for_each(|byte| self.put(format_args!("{byte:02x}")))?;
        self.put('"')
    }

    fn real(&mut self, is_finite: bool, value: impl std::fmt::Debug) -> Result<(), Stop> {
        if is_finite { self.put(format_args!("{value:?}")) } else { self.put(format_args!("\"{value:?}\"")) }
    }

    /// Writes the items of an array or the entries of a map, which are encoded in blocks.
    fn items(&mut self, schema: &'a Schema, is_map: bool, depth: usize) -> Result<(), Stop> {
        self.put(if is_map { '{' } else { '[' })?;
        let mut separator = "";
        loop {
            let count = self.long()?;
            if count == 0 {
                return self.put(if is_map { '}' } else { ']' });
            } else if count < 0 {
                let _block_bytes = self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                self.put(std::mem::replace(&mut separator, ","))?;
                if is_map {
                    self.string()?;
                    self.put(':')?;
                }
                self.value(schema, depth + 1)?;
            }
        }
    }

    fn value(&mut self, schema: &'a Schema, depth: usize) -> Result<(), Stop> {
        if depth > MAX_DEPTH {
            return Err(Stop::Invalid("the value is nested too deeply"));
        }
        let out_of_range = || Stop::Invalid("the index of a symbol or of a union's type is out of range");
        match self.side.follow(schema) {
            Schema::Null => self.put("null"),
            Schema::Boolean => self.array().and_then(|[byte]| self.put(byte != 0)),
            Schema::Int | Schema::Long => self.long().and_then(|value| self.put(value)),
            Schema::Float => self.array().map(f32::from_le_bytes).and_then(|x| self.real(x.is_finite(), x)),
            Schema::Double => self.array().map(f64::from_le_bytes).and_then(|x| self.real(x.is_finite(), x)),
            Schema::Bytes => self.bytes().and_then(|bytes| self.hex(bytes)),
            Schema::Fixed(fixed) => self.take(fixed.size).and_then(|bytes| self.hex(bytes)),
            Schema::String => self.string(),
            Schema::Array(array) => self.items(&array.items, false, depth),
            Schema::Map(map) => self.items(&map.types, true, depth),
            Schema::Enum(each) => {
                let symbol = each.symbols.get(self.size()?).ok_or_else(out_of_range)?;
                self.put(json!(names::unescape(symbol)))
            }
            Schema::Union(union) => {
                let branch = union.variants().get(self.size()?).ok_or_else(out_of_range)?;
                self.value(branch, depth + 1)
            }
            Schema::Record(record) => {
                self.put('{')?;
                for (index, field) in record.fields.iter().enumerate() {
                    // A valid name has no character that JSON escapes.
                    let (separator, name) =
                        (if index == 0 { "" } else { "," }, self.side.avro.name_of(field));
                    self.put(format_args!("{separator}\"{name}\":"))?;
                    self.value(&field.schema, depth + 1)?;
                }
                self.put('}')
            }
            // The simplified definition has no logical types.
            _ => Err(Stop::Invalid("the schema has an unknown type")),
        }
    }
}
