//! Finds a name that a JSON object has twice. A parser would silently drop one of the two values.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// Fails if an object in `json` has a name twice. Malformed text is left for its parser to report.
pub fn refuse(json: &[u8]) -> Result<(), String> {
    match serde_json::from_slice::<Unique>(json) {
        Err(error) if error.is_data() => Err(error.to_string()),
        _ => Ok(()),
    }
}

/// The name of a member. It is copied only if it has escapes.
#[derive(serde::Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

/// Any value whose objects have each name once.
struct Unique;

impl<'de> Deserialize<'de> for Unique {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

macro_rules! accept {
    ($($method:ident($kind:ty))+) => {$(
        fn $method<E>(self, _: $kind) -> Result<Self, E> {
            Ok(self)
        }
    )+};
}

impl<'de> Visitor<'de> for Unique {
    type Value = Self;

    accept!(visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) visit_str(&str));

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self, A::Error> {
        let mut names = BTreeSet::new();
        while let Some(Name(name)) = members.next_key()? {
            if let Some(name) = names.replace(name) {
                let shown: String = name.chars().take(100).collect();
                return Err(A::Error::custom(format!("an object has the same name twice: {shown:?}")));
            }
            members.next_value::<Self>()?;
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::refuse;

    #[test]
    fn only_a_name_that_one_object_has_twice_is_refused() {
        for json in [r#"{"a": {"a": 1.5}, "A": [{"a": null}, {"a": true}], "b": "a", "c": -1}"#, "{", ""] {
            assert_eq!(refuse(json.as_bytes()), Ok(()), "{json}");
        }
        for json in [r#"{"a": 1, "b": 2, "a": 1}"#, r#"[0, {"b": {"a": 1, "\u0061": 2}}]"#] {
            assert!(refuse(json.as_bytes()).unwrap_err().contains(r#"twice: "a" at line 1"#), "{json}");
        }
    }
}
