//! Returns the numbers in a policy as they were set, because tools such as Terraform compare them.
//!
//! Several numbers can mean the same, such as 0 and -1 for no limit, and a policy is stored with only one of them. The
//! others are in a separate field of the owner's record, which earlier releases ignore.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::AnyPolicy;
use crate::catalog::{Catalog, Key};
use crate::util::lenient;

/// The numbers in which a request differs from the policy that it has set.
#[derive(PartialEq, Serialize, Deserialize)]
pub struct Spelling {
    /// The policy's usual form. The spelling lapses if an earlier release or the library sets another value.
    of: Value,
    numbers: Map<String, Value>,
}

impl Spelling {
    /// Returns the name of the field that stores the spelling of `policy`.
    pub fn field(policy: &dyn AnyPolicy) -> String {
        format!("{}.spelling", policy.row().name)
    }

    /// Returns the spelling of `request`, which was parsed to `stored`, or `None` if it is the usual one.
    pub fn new(policy: &dyn AnyPolicy, request: &Value, stored: &Value) -> Option<Self> {
        // Such a policy keeps its numbers anyway, and may have secrets.
        if policy.row().is_inert {
            return None;
        }

        let usual = policy.show(stored)?;
        let requested = |key: &str| lenient::from_value::<Option<i64>>(request.get(key)?).ok().flatten();
        let mut numbers = Map::new();
        for (key, shown) in usual.as_object()?.iter().filter(|(_, shown)| shown.is_i64()) {
            let number = match key.as_str() {
                // These are two names for a quota's size.
                "limit" | "limitSize" => requested("limitSize").or_else(|| requested("limit")),
                key => requested(key),
            };
            if let Some(number) = number.filter(|number| shown != number) {
                numbers.insert(key.clone(), number.into());
            }
        }
        (!numbers.is_empty()).then_some(Self { of: usual, numbers })
    }

    /// Returns `value` as it was set, if it is the value of `policy` that `owner` has.
    pub fn restore(catalog: &Catalog, owner: &Key, policy: &dyn AnyPolicy, mut value: Value) -> Value {
        if let Some(spelling) = catalog.get::<Self>(owner, &Self::field(policy))
            && spelling.of == value
            && let Some(fields) = value.as_object_mut()
        {
            fields.extend(spelling.numbers);
        }
        value
    }
}
