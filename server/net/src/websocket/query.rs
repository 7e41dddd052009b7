//! Reads typed values from the query of a handshake, and tracks which parameters were used.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

struct Parameter {
    value: String,
    /// Atomic only so that the query is `Sync`. It orders no other memory.
    is_read: AtomicBool,
}

/// The first value of each parameter of a query. Errors name the parameter.
pub struct Query(BTreeMap<String, Parameter>);

impl Query {
    pub fn new(pairs: Vec<(String, String)>) -> Self {
        let mut parameters = BTreeMap::new();
        for (name, value) in pairs {
            parameters.entry(name).or_insert(Parameter { value, is_read: AtomicBool::new(false) });
        }
        Self(parameters)
    }

    /// Returns the value of a parameter, and marks the parameter as read.
    pub fn text(&self, name: &str) -> Option<&str> {
        let parameter = self.0.get(name)?;
        parameter.is_read.store(true, Ordering::Relaxed);
        Some(&parameter.value)
    }

    /// Returns the names of the parameters that have not been read, and so have no effect.
    pub fn unread(&self) -> impl Iterator<Item = &str> {
        let unread = self.0.iter().filter(|(_, parameter)| !parameter.is_read.load(Ordering::Relaxed));
        unread.map(|(name, _)| name.as_str())
    }

    /// Returns the value of a parameter, unless it is empty.
    pub fn non_empty(&self, name: &str) -> Option<&str> {
        self.text(name).filter(|value| !value.is_empty())
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let invalid = |_| format!("`{name}` must be a whole number that is not negative or too large");
        self.text(name).map(|text| text.parse().map_err(invalid)).transpose()
    }

    pub(super) fn millis(&self, name: &str, default: u32) -> Result<Duration, String> {
        Ok(Duration::from_millis(self.number(name)?.unwrap_or(default).into()))
    }

    /// Returns a time limit that is given in milliseconds, or `None` if 0 disables it.
    pub(super) fn timeout(&self, name: &str, default_ms: u32) -> Result<Option<Duration>, String> {
        let limit = self.millis(name, default_ms)?;
        Ok(if limit.is_zero() { None } else { Some(limit) })
    }

    /// Returns the value of the choice that a parameter names, ignoring case. The first choice is the default.
    pub(super) fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<T, String> {
        let text = self.text(name).unwrap_or(choices[0].0);
        if let Some((_, value)) = choices.iter().find(|(choice, _)| choice.eq_ignore_ascii_case(text)) {
            return Ok(*value);
        }

        let names: Vec<_> = choices.iter().map(|(choice, _)| *choice).collect();
        Err(format!("`{name}` must be one of {}", names.join(", ")))
    }

    pub(super) fn flag(&self, name: &str) -> Result<bool, String> {
        self.choice(name, &[("false", false), ("true", true)])
    }
}
