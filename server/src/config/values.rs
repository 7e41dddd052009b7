//! Converts the values of settings from and to text.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::security::Secret;

/// What is shown instead of a secret.
pub(super) const HIDDEN: &str = "********";

/// The text form of values of type `T`.
pub(super) trait Form<T> {
    /// Parses `text`, or returns a description of the expected form that does not quote it.
    fn parse(&self, text: &str) -> Result<T, String>;

    fn show(&self, value: &T) -> String;
}

/// `true` or `false`, in any case.
pub(super) struct Flag;

impl Form<bool> for Flag {
    fn parse(&self, text: &str) -> Result<bool, String> {
        text.to_ascii_lowercase().parse().map_err(|_| "true or false".to_owned())
    }

    fn show(&self, value: &bool) -> String {
        value.to_string()
    }
}

/// An integer in an inclusive range.
pub(super) struct Range<T>(pub(super) T, pub(super) T);

impl<T: FromStr + Display + PartialOrd> Form<T> for Range<T> {
    fn parse(&self, text: &str) -> Result<T, String> {
        let Self(min, max) = self;
        let value = text.parse().ok().filter(|value| min <= value && value <= max);
        value.ok_or_else(|| format!("an integer from {min} to {max}"))
    }

    fn show(&self, value: &T) -> String {
        value.to_string()
    }
}

/// A number of seconds in an inclusive range.
pub(super) struct Seconds(pub(super) u64, pub(super) u64);

impl Form<Duration> for Seconds {
    fn parse(&self, text: &str) -> Result<Duration, String> {
        Range(self.0, self.1).parse(text).map(Duration::from_secs)
    }

    fn show(&self, value: &Duration) -> String {
        value.as_secs().to_string()
    }
}

/// Text that is not empty.
pub(super) struct Text;

impl Form<String> for Text {
    fn parse(&self, text: &str) -> Result<String, String> {
        if text.is_empty() { Err("a value that is not empty".to_owned()) } else { Ok(text.to_owned()) }
    }

    fn show(&self, value: &String) -> String {
        value.clone()
    }
}

impl Form<PathBuf> for Text {
    fn parse(&self, text: &str) -> Result<PathBuf, String> {
        Ok(text.into())
    }

    fn show(&self, value: &PathBuf) -> String {
        value.display().to_string()
    }
}

impl Form<Secret> for Text {
    fn parse(&self, text: &str) -> Result<Secret, String> {
        Ok(Secret(text.to_owned()))
    }

    fn show(&self, _: &Secret) -> String {
        HIDDEN.to_owned()
    }
}

/// Another form, or the empty text for `None`.
pub(super) struct Optional<F>(pub(super) F);

impl<T, F: Form<T>> Form<Option<T>> for Optional<F> {
    fn parse(&self, text: &str) -> Result<Option<T>, String> {
        let value = (!text.is_empty()).then(|| self.0.parse(text));
        value.transpose().map_err(|expected| format!("{expected}, or nothing"))
    }

    fn show(&self, value: &Option<T>) -> String {
        value.as_ref().map(|value| self.0.show(value)).unwrap_or_default()
    }
}

/// Returns the items of a comma-separated list.
pub(super) fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Roles, separated by commas.
pub(super) struct Roles;

impl Form<BTreeSet<String>> for Roles {
    fn parse(&self, text: &str) -> Result<BTreeSet<String>, String> {
        Ok(items(text).map(str::to_owned).collect())
    }

    fn show(&self, value: &BTreeSet<String>) -> String {
        Vec::from_iter(value.iter().map(String::as_str)).join(",")
    }
}
