//! Reads and writes one setting as text.

use serde_json::Value;

use super::Settings;
use super::values::{Flag, Form};
use crate::policy::{AnyPolicy, Rejection};

pub(super) struct Setting {
    pub(super) name: &'static str,
    place: Place,
    /// If set, this value and the empty one select the default.
    reset: Option<&'static str>,
    /// Whether the admin API can change it.
    pub(super) is_dynamic: bool,
    /// Whether topics inherit it as a rate, so that a change must visit each open topic.
    pub(super) is_default_rate: bool,
    pub(super) check_change: CheckChange,
}

/// Checks a change at run time, from the configured settings and the changed ones.
type CheckChange = fn(&Settings, &Settings) -> Result<(), String>;

/// Stores a value, or returns the expected form.
type Store = fn(&mut Settings, &str) -> Result<(), String>;

/// Where [`Settings`] holds a value.
enum Place {
    Field { store: Store, show: fn(&Settings) -> String },
    DefaultOf(&'static dyn AnyPolicy),
}

impl Setting {
    pub(super) const fn new(name: &'static str, store: Store, show: fn(&Settings) -> String) -> Self {
        Self {
            name,
            place: Place::Field { store, show },
            reset: None,
            is_dynamic: false,
            is_default_rate: false,
            check_change: |_, _| Ok(()),
        }
    }

    /// Returns the setting that the row of `policy` declares.
    pub(super) fn of_policy(policy: &'static dyn AnyPolicy) -> Option<Self> {
        let reset = policy.built_in_default()?.is_string().then_some("");
        Some(Self {
            name: policy.row().setting?,
            place: Place::DefaultOf(policy),
            reset,
            is_dynamic: policy.row().is_setting_dynamic,
            is_default_rate: false,
            check_change: |_, _| Ok(()),
        })
    }

    /// Makes `text` and the empty value select the default, because Pulsar's stock files have them.
    pub(super) const fn default_if(self, text: &'static str) -> Self {
        Self { reset: Some(text), ..self }
    }

    pub(super) const fn dynamic(self) -> Self {
        Self { is_dynamic: true, ..self }
    }

    /// Makes the setting dynamic, as a rate that topics inherit.
    pub(super) const fn dynamic_default_rate(self) -> Self {
        Self { is_default_rate: true, ..self.dynamic() }
    }

    /// Makes the setting dynamic, for the values that pass `check_change`.
    pub(super) const fn dynamic_if(self, check_change: CheckChange) -> Self {
        Self { is_dynamic: true, check_change, ..self }
    }

    /// Returns the value as text, with secrets masked.
    pub(super) fn show(&self, settings: &Settings) -> String {
        match self.place {
            Place::Field { show, .. } => show(settings),
            Place::DefaultOf(policy) => match settings.policy_defaults.get(policy).unwrap_or_default() {
                Value::String(name) => name,
                value => value.to_string(),
            },
        }
    }

    /// Stores `text`, or describes the expected form. The error does not contain `text`.
    pub(super) fn set(&self, settings: &mut Settings, text: &str) -> Result<(), String> {
        let text = text.trim();
        let stored = if text.starts_with(['"', '\'', '`', '“', '”', '„', '‘', '’']) {
            Err("written without quotes".to_owned())
        } else if self.reset.is_some_and(|reset| text.is_empty() || text.eq_ignore_ascii_case(reset)) {
            self.store(settings, &self.show(&Settings::default()))
        } else {
            self.store(settings, text)
        };
        stored.map_err(|expected| format!("`{}` must be {expected}", self.name))
    }

    fn store(&self, settings: &mut Settings, text: &str) -> Result<(), String> {
        match self.place {
            Place::Field { store, .. } => store(settings, text),
            Place::DefaultOf(policy) => {
                parse_default(policy, text).map(|value| settings.policy_defaults.set(policy, value))
            }
        }
    }
}

/// Parses `text` as the same kind of value as the built-in default: a flag, a name in any case, or an integer.
fn parse_default(policy: &dyn AnyPolicy, text: &str) -> Result<Option<Value>, String> {
    let value = match policy.built_in_default() {
        Some(Value::Bool(_)) => Flag.parse(text)?.into(),
        Some(Value::String(_)) => text.to_ascii_uppercase().into(),
        _ => text.parse::<i64>().map_err(|_| "an integer")?.into(),
    };
    policy.parse(&value).map_err(|rejection| match rejection {
        Rejection::Malformed(cause) | Rejection::Invalid(cause) => format!("valid: {cause}"),
        Rejection::NotEnforced(feature) => format!("another value: Folio does not enforce {feature}"),
    })
}
