//! Avro definitions, and Avro's rules of resolution.
//!
//! Where the specification and the Java library that Pulsar uses differ in what they can read, the library decides.
//! The `apache-avro` crate parses a [simplified](mod@simplify) definition and decides which primitive types
//! can read each other. [`resolve`] pairs up the rest, because the crate's checker follows neither references
//! nor aliases of types, and is stricter than that library about names.

mod datum;
mod defaults;
mod names;
mod resolve;
mod simplify;
#[cfg(test)]
mod tests;
mod units;

use std::collections::HashMap;

use apache_avro::Schema;
use apache_avro::schema::RecordField;
use aws_lc_rs::digest::{SHA256, digest};
use serde_json::Value;

pub(super) use self::datum::Datums;
use self::simplify::{FIELD_INDEX, Field, Simplified, simplify};
use self::units::Unit;
use super::Error;
use super::check::{Budget, Fingerprint, Strictness};

/// Hashes everything in a definition except layout, documentation, aliases and the defaults of enums.
pub(super) fn fingerprint(data: &[u8]) -> Result<Fingerprint, Error> {
    let Simplified { mut canonical, enum_defaults, .. } = simplify(data)?;
    canonical.sort_all_objects();
    let digest = digest(&SHA256, canonical.to_string().as_bytes()).as_ref().to_vec();
    Ok(Fingerprint { digest, enum_defaults })
}

/// A valid Avro definition.
pub(super) struct Avro {
    root: Schema,
    /// The full names of the records, enums and fixed types, by their names in `root`.
    names: HashMap<String, String>,
    /// The full name of the type that each alias stands for.
    aliases: HashMap<String, String>,
    fields: Vec<Field>,
    /// See [`Simplified::units`].
    units: Vec<Option<Unit>>,
    /// Whether the payloads are plain JSON, whose readers use neither logical types nor the defaults of enums.
    is_json: bool,
    /// The reason why the definition cannot be registered, although stored versions may be like it.
    pub(super) flaw: Option<Error>,
}

impl Avro {
    pub(super) fn parse(data: &[u8]) -> Result<Self, Error> {
        let Simplified { plain, names, aliases, fields, units, flaw, .. } = simplify(data)?;
        let root =
            Schema::parse(plain).map_err(|error| Error::invalid(names::unescape(&error.to_string())))?;
        if matches!(root, Schema::Union(_)) {
            return Err(Error::invalid("the outermost type must not be a union"));
        }
        Ok(Self { root, names, aliases, fields, units, is_json: false, flaw })
    }

    /// Parses the definition of a `JSON` schema.
    pub(super) fn parse_for_json(data: &[u8]) -> Result<Self, Error> {
        Ok(Self { is_json: true, ..Self::parse(data)? })
    }

    fn source_of(&self, field: &RecordField) -> Option<&Field> {
        self.fields.get(usize::try_from(field.custom_attributes.get(FIELD_INDEX)?.as_u64()?).ok()?)
    }

    /// Returns the name of `field` as the definition has it.
    fn name_of<'a>(&'a self, field: &'a RecordField) -> &'a str {
        self.source_of(field).map_or(&field.name, |source| &source.name)
    }

    fn aliases_of(&self, field: &RecordField) -> &[String] {
        self.source_of(field).map_or(&[], |source| &source.aliases)
    }

    fn default_of(&self, field: &RecordField) -> Option<&Value> {
        self.source_of(field)?.default.as_ref()
    }

    /// Checks that this schema can read what `writer` writes. The error is the cause.
    pub(super) fn can_read(
        &self,
        writer: &Self,
        strictness: Strictness,
        budget: &mut Budget,
    ) -> Result<(), String> {
        resolve::can_read(self, writer, strictness, budget)
    }
}
