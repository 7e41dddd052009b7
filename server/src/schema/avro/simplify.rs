//! Rewrites an Avro definition into a form that the `apache-avro` parser accepts and handles in bounded time.
//!
//! That parser refuses definitions that Pulsar accepts: names with `$` or non-ASCII letters, repeated
//! definitions, and defaults that do not match their type. It also copies a type once for each alias and
//! enclosing record.

use std::collections::HashMap;
use std::fmt::Write;
use std::hash::BuildHasher;

use serde_json::{Map, Value, json};

use crate::schema::Error;
use crate::schema::json::compact;

/// The maximum number of types, fields, symbols and aliases. Each counts once more per enclosing record.
const MAX_ELEMENTS: usize = 200_000;
/// The maximum length of a name, including its namespace.
const MAX_NAME_BYTES: usize = 1_024;
const PRIMITIVES: [&str; 8] = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// The attribute of a simplified field that replaces its default. It holds an empty value of the same kind.
pub(super) const DEFAULT_KIND: &str = "defaultKind";

pub(super) struct Simplified {
    /// The definition without attributes, defaults and aliases of types, and with unique ASCII names.
    pub(super) plain: Value,
    /// The definition with full names, and without what Pulsar ignores when it compares two.
    pub(super) canonical: Value,
    pub(super) names: HashMap<String, String>,
    pub(super) aliases: HashMap<String, String>,
}

pub(super) fn simplify(data: &[u8]) -> Result<Simplified, Error> {
    // The JSON parser refuses more than 127 levels, which bounds the recursion here and in `apache-avro`.
    let value = serde_json::from_slice(data)
        .or_else(|error| serde_json::from_slice(&compact(data)).map_err(|_| error))
        .map_err(|error| {
            Error::invalid(format!("the definition must be JSON of at most 127 levels: {error}"))
        })?;
    let mut simplifier = Simplifier::default();
    let (plain, canonical) = simplifier.schema(value, "")?;
    let names = simplifier.plain_names.into_iter().map(|(full_name, plain)| (plain, full_name));
    Ok(Simplified { plain, canonical, names: names.collect(), aliases: simplifier.aliases })
}

/// The plain and the canonical form of a part of a definition.
type Forms = (Value, Value);

#[derive(Default)]
struct Simplifier {
    /// The name in the plain form for each full name.
    plain_names: HashMap<String, String>,
    /// A keyed hash of the definition of each full name.
    definitions: HashMap<String, u64>,
    aliases: HashMap<String, String>,
    /// The number of enclosing records.
    depth: usize,
    elements: usize,
}

fn check_length(name: &str) -> Result<(), Error> {
    if (1..=MAX_NAME_BYTES).contains(&name.len()) {
        return Ok(());
    }
    Err(Error::invalid(format!("a name must be 1 to {MAX_NAME_BYTES} bytes long: {name:?}")))
}

/// Replaces `$` and the non-ASCII letters and digits of `name`. The parser checks the other characters.
fn to_ascii(name: &str) -> Result<String, Error> {
    check_length(name)?;
    Ok(name.chars().fold(String::new(), |mut ascii, char| {
        if char == '$' || (char.is_alphanumeric() && !char.is_ascii()) {
            let _infallible = write!(ascii, "_u{:04x}", u32::from(char));
        } else {
            ascii.push(char);
        }
        ascii
    }))
}

fn qualify(name: &str, namespace: &str) -> Result<String, Error> {
    let is_qualified = name.contains('.') || namespace.is_empty();
    let full_name = if is_qualified {
        name.strip_prefix('.').unwrap_or(name).to_owned()
    } else {
        format!("{namespace}.{name}")
    };
    check_length(&full_name)?;
    Ok(full_name)
}

fn take(object: &mut Map<String, Value>, key: &str) -> Result<Value, Error> {
    object.remove(key).ok_or_else(|| Error::invalid(format!("{key:?} is missing from a type or field")))
}

fn take_as<T: serde::de::DeserializeOwned>(object: &mut Map<String, Value>, key: &str) -> Result<T, Error> {
    serde_json::from_value(take(object, key)?).map_err(|error| Error::invalid(format!("{key:?}: {error}")))
}

impl Simplifier {
    fn count(&mut self, elements: usize) -> Result<(), Error> {
        self.elements += elements * (self.depth + 1);
        if self.elements > MAX_ELEMENTS {
            return Err(Error::invalid(format!("the definition must have at most {MAX_ELEMENTS} elements")));
        }
        Ok(())
    }

    /// Removes a list of names from `object`.
    fn take_names(&mut self, object: &mut Map<String, Value>, key: &str) -> Result<Vec<String>, Error> {
        let names: Vec<String> = take_as(object, key)?;
        self.count(names.len())?;
        Ok(names)
    }

    fn take_aliases(&mut self, object: &mut Map<String, Value>) -> Result<Vec<String>, Error> {
        if object.contains_key("aliases") { self.take_names(object, "aliases") } else { Ok(Vec::new()) }
    }

    fn schema(&mut self, value: Value, namespace: &str) -> Result<Forms, Error> {
        self.count(1)?;
        match value {
            Value::String(name) => self.reference(&name, namespace),
            Value::Array(branches) => {
                let forms = branches.into_iter().map(|branch| self.schema(branch, namespace));
                let (plain, canonical): (Vec<_>, Vec<_>) = forms.collect::<Result<_, _>>()?;
                Ok((plain.into(), canonical.into()))
            }
            Value::Object(object) => self.complex(object, namespace),
            other => Err(Error::invalid(format!("{other} is not a type"))),
        }
    }

    fn reference(&self, name: &str, namespace: &str) -> Result<Forms, Error> {
        if PRIMITIVES.contains(&name) {
            return Ok((name.into(), name.into()));
        }
        let found = self.plain_names.get(&qualify(name, namespace)?);
        let plain = found
            .or_else(|| self.plain_names.get(name))
            .ok_or_else(|| Error::invalid(format!("the type {name:?} is not defined")))?;
        // The plain name identifies the type as well as the full name does, and has no namespace to copy.
        Ok((plain.as_str().into(), plain.as_str().into()))
    }

    /// Simplifies a type in the form of an object. What remains of `object` is its canonical form.
    fn complex(&mut self, mut object: Map<String, Value>, namespace: &str) -> Result<Forms, Error> {
        let kind: String = take_as(&mut object, "type")?;
        let kind = if kind == "error" { "record".to_owned() } else { kind };
        object.remove("doc");
        let plain = match kind.as_str() {
            "record" | "enum" | "fixed" => {
                let hash = self.definitions.hasher().hash_one((&kind, &object));
                let (name, own): (String, _) = (take_as(&mut object, "name")?, object.remove("namespace"));
                let full_name = qualify(&name, own.as_ref().and_then(Value::as_str).unwrap_or(namespace))?;
                // An exact repetition of a definition is a reference to it.
                if self.definitions.insert(full_name.clone(), hash) == Some(hash) {
                    return self.reference(&full_name, "");
                }
                self.named(&kind, &mut object, &full_name)?
            }
            "array" | "map" => {
                let key = if kind == "array" { "items" } else { "values" };
                let (plain, canonical) = self.schema(take(&mut object, key)?, namespace)?;
                object.insert(key.to_owned(), canonical);
                // `json!` would copy the inner type at every level.
                Value::from_iter([("type", kind.as_str().into()), (key, plain)])
            }
            primitive if PRIMITIVES.contains(&primitive) && !object.is_empty() => primitive.into(),
            name => return self.reference(name, namespace),
        };
        object.insert("type".to_owned(), kind.into());
        Ok((plain, object.into()))
    }

    fn named(
        &mut self,
        kind: &str,
        object: &mut Map<String, Value>,
        full_name: &str,
    ) -> Result<Value, Error> {
        let (namespace, short_name) = full_name.rsplit_once('.').unwrap_or(("", full_name));
        let plain_name = format!("{}_{}", to_ascii(short_name)?, self.plain_names.len());
        if PRIMITIVES.contains(&full_name)
            || self.plain_names.insert(full_name.to_owned(), plain_name.clone()).is_some()
        {
            return Err(Error::invalid(format!("the type {full_name:?} is already defined")));
        }
        let aliases = self.take_aliases(object)?;
        // The type and each alias hold a copy of the full name, which can be much longer than their text.
        self.count((1 + aliases.len()) * (full_name.len() / 64))?;
        for alias in aliases {
            self.aliases.insert(qualify(&alias, namespace)?, full_name.to_owned());
        }
        object.insert("name".to_owned(), full_name.into());
        let mut plain = json!({ "type": kind, "name": plain_name });
        if kind == "fixed" {
            plain["size"] = take_as::<u32>(object, "size")?.into();
            object.insert("size".to_owned(), plain["size"].clone());
        } else if kind == "enum" {
            let symbols = self.take_names(object, "symbols")?;
            plain["symbols"] = symbols.iter().map(|symbol| to_ascii(symbol)).collect::<Result<_, _>>()?;
            if let Some(Value::String(default)) = object.remove("default")
                && !symbols.contains(&default)
            {
                return Err(Error::invalid(format!(
                    "the default of {full_name:?} must be one of its symbols"
                )));
            }
            object.insert("symbols".to_owned(), symbols.into());
        } else {
            let Value::Array(fields) = take(object, "fields")? else {
                return Err(Error::invalid(format!("the fields of {full_name:?} must be an array")));
            };
            self.depth += 1;
            let forms = fields.into_iter().map(|field| self.field(field, namespace));
            let (fields, canonical): (Vec<_>, Vec<_>) = forms.collect::<Result<_, _>>()?;
            self.depth -= 1;
            plain["fields"] = fields.into();
            object.insert("fields".to_owned(), canonical.into());
        }
        Ok(plain)
    }

    fn field(&mut self, field: Value, namespace: &str) -> Result<Forms, Error> {
        let Value::Object(mut field) = field else { return Err(Error::invalid("a field must be an object")) };
        self.count(1)?;
        let name: String = take_as(&mut field, "name")?;
        let aliases = self.take_aliases(&mut field)?;
        let aliases = aliases.iter().map(|alias| to_ascii(alias)).collect::<Result<Vec<_>, _>>()?;
        let mut plain = json!({ "name": to_ascii(&name)?, "aliases": aliases });
        let canonical;
        (plain["type"], canonical) = self.schema(take(&mut field, "type")?, namespace)?;
        if let Some(default) = field.get("default") {
            plain[DEFAULT_KIND] = match default {
                Value::String(_) => json!(""),
                Value::Array(_) => json!([]),
                Value::Object(_) => json!({}),
                scalar => scalar.clone(),
            };
        }
        field.remove("doc");
        if field.get("order").is_some_and(|order| order == "ascending") {
            field.remove("order");
        }
        field.extend([("name".to_owned(), name.into()), ("type".to_owned(), canonical)]);
        Ok((plain, field.into()))
    }
}
