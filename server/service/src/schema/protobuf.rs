//! Reads the field numbers of Protobuf schemas.
//!
//! Protobuf decodes by number, so a field that changes its number is lost, or gets the values of another field.

use std::collections::BTreeMap;

use prost::Message;

use super::Definition;

/// The property in which the Java client lists the fields of a `PROTOBUF` schema.
const PARSING_INFO: &[u8] = b"__PARSING_INFO__";

// The parts of `descriptor.proto` that name and number fields.
#[derive(Message)]
struct FileSet {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "4")]
    types: Vec<MessageType>,
}

#[derive(Message)]
struct MessageType {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    fields: Vec<Field>,
    #[prost(message, repeated, tag = "3")]
    nested: Vec<MessageType>,
}

#[derive(Message, serde::Deserialize)]
struct Field {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(int32, tag = "3")]
    number: i32,
}

/// The field numbers in a scope, such as a package or a type. A schema that does not state them readably has none.
#[derive(Default)]
pub(super) struct Numbers {
    fields: BTreeMap<String, i32>,
    scopes: BTreeMap<String, Self>,
}

impl Numbers {
    /// Reads the numbers of a `PROTOBUF` schema, which has only those of its root message.
    pub(super) fn of_properties(definition: &Definition) -> Self {
        let listed =
            definition.properties.get(PARSING_INFO).and_then(|json| serde_json::from_slice(json).ok());
        Self::of_type(listed.unwrap_or_default(), Vec::new())
    }

    /// Reads the numbers in an encoded `FileDescriptorSet`.
    pub(super) fn of_descriptors(encoded: &[u8]) -> Self {
        let mut root = Self::default();
        for File { package, types } in FileSet::decode(encoded).unwrap_or_default().files {
            root.scopes.entry(package).or_default().scopes.extend(Self::of_type(Vec::new(), types).scopes);
        }
        root
    }

    fn of_type(fields: Vec<Field>, nested: Vec<MessageType>) -> Self {
        let scope = |inner: MessageType| (inner.name, Self::of_type(inner.fields, inner.nested));
        Self {
            fields: fields.into_iter().map(|field| (field.name, field.number)).collect(),
            scopes: nested.into_iter().map(scope).collect(),
        }
    }

    /// Checks that the fields which `old` has too keep their numbers. The error is the cause.
    pub(super) fn check(&self, old: &Self) -> Result<(), String> {
        for (name, number) in &self.fields {
            if let Some(previous) = old.fields.get(name).filter(|previous| *previous != number) {
                return Err(format!("field `{name}` has the number {number}, but had {previous}"));
            }
        }

        for (name, scope) in &self.scopes {
            if let Some(previous) = old.scopes.get(name) {
                scope.check(previous)?;
            }
        }
        Ok(())
    }
}
