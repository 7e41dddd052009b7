//! Scenarios: YAML settings files with inheritance.
//!
//! A scenario overrides the files named by its `extends` key, which are looked up in its directory and then
//! among the [built-in scenarios](shipped). Mappings are merged, other values are replaced, and `null` resets
//! an inherited setting to its default. A blank value changes nothing. [`Changes`] are applied last.

mod files;
mod input;
mod known;
mod overrides;
mod scalar;
mod tree;

pub use self::files::shipped;
pub(crate) use self::scalar::unit;
pub use self::tree::Origin;
pub(crate) use self::tree::{Node, Value};

use crate::settings::{ExtraSettings, Settings};

/// An error from loading a scenario or a run summary.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ScenarioError {
    /// The name matches neither a file nor a built-in scenario.
    #[error("{by}: no file or built-in scenario named `{name}`{}", suggestion(*.near))]
    Missing {
        /// The location of the reference.
        by: Origin,
        /// The requested name.
        name: String,
        /// A built-in scenario with a similar name, if any.
        near: Option<&'static str>,
    },
    /// A file could not be read.
    #[error("{file}: cannot read the file: {why}")]
    Unreadable {
        /// The file.
        file: Origin,
        /// The message of the I/O error.
        why: String,
    },
    /// The `extends` references form a cycle.
    #[error("{at}: circular `extends`: {}", .files.join(" -> "))]
    Circle {
        /// The location of the reference that closes the cycle.
        at: Origin,
        /// The files in the cycle, with the first repeated at the end.
        files: Vec<String>,
    },
    /// A setting name is unknown.
    #[error("{at}: unknown setting `{path}`{}", suggestion(.near.as_deref()))]
    Unknown {
        /// The location of the setting.
        at: Origin,
        /// The path of the setting.
        path: String,
        /// A known setting with a similar name, if any.
        near: Option<String>,
    },
    /// A value is invalid or a file is malformed.
    #[error("{at}: {why}")]
    Wrong {
        /// The location of the error.
        at: Origin,
        /// A description of the error.
        why: String,
    },
}

/// Returns the "did you mean" suffix of an error message, or an empty string if `near` is `None`.
fn suggestion(near: Option<&str>) -> String {
    near.map_or(String::new(), |near| format!("; did you mean `{near}`?"))
}

impl Origin {
    /// Returns a [`ScenarioError::Wrong`] at this location.
    pub(crate) fn wrong(&self, why: impl Into<String>) -> ScenarioError {
        ScenarioError::Wrong { at: self.clone(), why: why.into() }
    }
}

/// Overrides for a scenario, applied in field order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Files to merge over the scenario.
    ///
    /// Each is looked up in the scenario's directory, the current directory, and then the built-in scenarios.
    pub extends: Vec<String>,
    /// Whether to apply the scenario's `small` section, for a smoke test.
    pub small: bool,
    /// Environment variables as `(name, value)`.
    ///
    /// Only names that start with `FOLIO_PERF_` or `folio_perf_` apply. The rest of the name is a
    /// case-insensitive setting path with underscores for dots.
    pub environment: Vec<(String, String)>,
    /// Settings, each as `path=value`.
    pub set: Vec<String>,
}

impl Changes {
    /// Creates overrides from `path=value` strings.
    pub fn set<const N: usize>(settings: [&str; N]) -> Self {
        Self { set: settings.map(str::to_owned).into(), ..Self::default() }
    }

    /// Enables the scenario's `small` section.
    #[must_use]
    pub fn small(self) -> Self {
        Self { small: true, ..self }
    }
}

/// A source file of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScenarioFile {
    /// The file name, without a directory.
    pub name: String,
    /// The file's contents.
    pub text: String,
}

/// A resolved and validated scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The built-in name, or the file name without its extension.
    pub name: String,
    /// The resolved settings.
    pub settings: Settings,
    /// The source files in merge order, starting with the defaults.
    pub files: Vec<ScenarioFile>,
    pub(crate) extra: ExtraSettings,
    resolved: Node,
}

impl Scenario {
    /// Loads a [built-in](shipped()) scenario by name, or a file by path, and applies `changes`.
    ///
    /// # Errors
    /// Returns an error with its source location if a file is missing, unreadable or malformed, if `extends`
    /// forms a cycle or loads more than 256 files, if a file exceeds 1 MiB, or if a setting is unknown or
    /// invalid.
    pub fn find(name: &str, changes: &Changes) -> Result<Self, ScenarioError> {
        let mut files = files::Files::default();
        let (mut all, source) = files.load(name, changes)?;
        let mut small = all.take("small");
        let known = files::defaults()?;
        for written in small.iter_mut().chain([&mut all]) {
            known::fit(&known, written)?;
        }
        if let Some(small) = small.filter(|_| changes.small) {
            all.merge(small);
        }
        let mut complete = known.clone();
        if let Some(description) = complete.get_mut("description") {
            description.value = Value::Text(source.clone());
            description.typed = Some(source.clone());
        }
        complete.merge(all);
        overrides::from_environment(&mut complete, &changes.environment)?;
        for setting in &changes.set {
            overrides::set(&mut complete, setting)?;
        }
        known::fit(&known, &mut complete)?;
        let settings = Settings::read(&complete)?;
        let extra = ExtraSettings::read(&complete, &settings)?;
        Ok(Self { name: source, settings, extra, files: files.into_files(), resolved: complete })
    }

    /// Returns the paths of the settings in `section` that differ from their defaults.
    pub(crate) fn changed_in(&self, section: &str) -> Vec<String> {
        let Ok(defaults) = files::defaults() else { return Vec::new() };
        let settings = self.resolved.get(section).map_or_default(Node::section);
        let paths = settings.iter().map(|(name, node)| (format!("{section}.{name}"), &node.value));
        let changed =
            paths.filter(|(path, value)| defaults.get(path).is_none_or(|node| node.value != **value));
        changed.map(|(path, _)| path).collect()
    }

    /// Returns the resolved settings as a runnable YAML scenario.
    pub fn to_yaml(&self) -> String {
        self.resolved.to_yaml()
    }
}

#[cfg(test)]
mod tests;
