//! Loads built-in and custom scenario files and resolves `extends`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Changes, Node, Origin, ScenarioError, ScenarioFile, Value, input, known};

/// Maximum number of `extends` references followed for one scenario, counting repeats. Also bounds recursion.
const MAX_EXTENDS: usize = 256;

macro_rules! shipped {
    ($($name:literal)*) => {
        [$(($name, include_str!(concat!("../../scenarios/", $name, ".yaml")))),*]
    };
}

/// The names and YAML sources of the built-in scenarios.
static SHIPPED: [(&str, &str); 25] = shipped![
    "defaults"
    "key-shared-500x20"
    "key-shared-restarts"
    "moderate-load"
    "read-completion-isolation"
    "read-completion-isolation-shared"
    "read-completion-isolation-failover"
    "read-completion-isolation-64k"
    "read-completion-isolation-256k"
    "iot-telemetry"
    "iot-telemetry-local"
    "iot-telemetry-restarts"
    "iot-telemetry-high-rate"
    "iot-telemetry-max-rate"
    "iot-telemetry-max-rate-1k"
    "iot-telemetry-max-rate-8k"
    "iot-telemetry-max-rate-64k"
    "catch-up"
    "many-topics-1"
    "many-topics-10"
    "many-topics-100"
    "slow-consumer"
    "slow-application"
    "deduplicated-batches"
    "geo-replication"
];

/// Returns the name and YAML source of each built-in scenario.
///
/// The first is `defaults`, which lists every setting with its default value.
pub fn shipped() -> impl Iterator<Item = (&'static str, &'static str)> {
    SHIPPED.iter().copied()
}

fn find_shipped(name: &str) -> Option<Source> {
    let name = name.strip_prefix("./").unwrap_or(name);
    let name = name.strip_suffix(".yaml").unwrap_or(name);
    let (name, text) = SHIPPED.iter().find(|(other, _)| *other == name)?;
    Some(Source::Shipped(name, text))
}

/// Returns the parsed default settings.
pub(super) fn defaults() -> Result<Node, ScenarioError> {
    let (name, text) = SHIPPED[0];
    Node::parse(&format!("{name}.yaml").into(), text)
}

#[derive(Clone, Debug)]
enum Source {
    Shipped(&'static str, &'static str),
    /// The path as given, and its canonical form.
    File(PathBuf, PathBuf),
}

impl Source {
    /// Looks for `name`, `name.yaml` and `name.yml` in `folder`, and returns the first that is a file.
    fn file(folder: &Path, name: &str) -> Option<Self> {
        // `catch-up.yml` may extend the built-in `catch-up`, so it must not shadow that name.
        let endings = ["", ".yaml"].into_iter().chain(find_shipped(name).is_none().then_some(".yml"));
        let path =
            endings.map(|ending| folder.join(format!("{name}{ending}"))).find(|path| path.is_file())?;
        let real = path.canonicalize().ok()?;
        Some(Self::File(path, real))
    }

    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Shipped(one, _), Self::Shipped(other, _)) => one == other,
            (Self::File(_, one), Self::File(_, other)) => one == other,
            _ => false,
        }
    }

    /// Returns the file name to show in errors.
    fn shown(&self) -> String {
        match self {
            Self::Shipped(name, _) => format!("{name}.yaml"),
            Self::File(path, _) => path.strip_prefix(".").unwrap_or(path).display().to_string(),
        }
    }

    fn folder(&self) -> Option<&Path> {
        if let Self::File(path, _) = self { path.parent() } else { None }
    }

    fn name(&self) -> String {
        match self {
            Self::Shipped(name, _) => (*name).to_owned(),
            Self::File(path, _) => path.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
        }
    }
}

/// A scenario loader that records the files it reads.
#[derive(Debug, Default)]
pub(super) struct Files {
    read: Vec<(Source, ScenarioFile)>,
    /// The current `extends` chain, for cycle detection.
    open: Vec<Source>,
    /// Number of `extends` references followed so far.
    extended: usize,
}

impl Files {
    /// Loads a scenario and merges `changes.extends` over it. Returns the settings and the scenario name.
    pub(super) fn load(&mut self, name: &str, changes: &Changes) -> Result<(Node, String), ScenarioError> {
        let here = Path::new("");
        let command = Origin::of("scenario");
        // For a path, try files first. For a bare name, try the built-in scenarios first.
        let is_path = name.contains(['/', '\\']) || Path::new(name).extension().is_some();
        let shipped = || find_shipped(name);
        let found = if is_path { None } else { shipped() };
        let found = found.or_else(|| Source::file(here, name)).or_else(shipped);
        let source = found.ok_or_else(|| missing(command, name))?;
        let mut all = self.read(&source)?;
        for name in &changes.extends {
            let beside = source.folder().and_then(|folder| Source::file(folder, name));
            let found = beside.or_else(|| Source::file(here, name)).or_else(|| find_shipped(name));
            let over = found.ok_or_else(|| missing(Origin::of("--extends"), name))?;
            all.merge(self.read(&over)?);
        }
        Ok((all, source.name()))
    }

    /// Returns the loaded files, starting with the defaults.
    pub(super) fn into_files(self) -> Vec<ScenarioFile> {
        let (name, text) = SHIPPED[0];
        let defaults = ScenarioFile { name: format!("{name}.yaml"), text: text.to_owned() };
        let read = self.read.into_iter().map(|(_, file)| file).filter(|file| file.text != text);
        std::iter::once(defaults).chain(read).collect()
    }

    /// Returns the settings of `source`, merged over those of the files it extends.
    fn read(&mut self, source: &Source) -> Result<Node, ScenarioError> {
        let shown: Arc<str> = source.shown().into();
        let text = match source {
            Source::Shipped(_, text) => (*text).to_owned(),
            Source::File(_, real) => input::read(real).map_err(|error| ScenarioError::Unreadable {
                file: Origin::new(&shown, 0),
                why: error.to_string(),
            })?,
        };
        let mut own = input::parse(&shown, &text, &defaults()?)?;
        self.open.push(source.clone());
        let mut all = Node::new(Value::Section(Vec::new()), own.origin.clone());
        if let Some(extends) = own.take("extends") {
            for (name, at) in parents(&extends)? {
                let beside = source.folder().and_then(|folder| Source::file(folder, &name));
                let Some(parent) = beside.or_else(|| find_shipped(&name)) else {
                    return Err(missing(at, &name));
                };
                if let Some(first) = self.open.iter().position(|open| open.is(&parent)) {
                    let mut files: Vec<_> = self.open[first..].iter().map(Source::shown).collect();
                    files.push(parent.shown());
                    return Err(ScenarioError::Circle { at, files });
                }
                self.extended += 1;
                if self.extended > MAX_EXTENDS {
                    let why = format!("`extends` must load at most {MAX_EXTENDS} files, counting repeats");
                    return Err(at.wrong(why));
                }
                all.merge(self.read(&parent)?);
            }
        }
        self.open.pop();
        all.merge(own);
        if !self.read.iter().any(|(other, _)| other.is(source)) {
            let name = format!("{}.yaml", source.name());
            self.read.push((source.clone(), ScenarioFile { name, text }));
        }
        Ok(all)
    }
}

/// Returns the names in an `extends` value, with their source locations.
fn parents(extends: &Node) -> Result<Vec<(String, Origin)>, ScenarioError> {
    let name = |node: &Node| match &node.value {
        Value::Text(name) if !name.trim().is_empty() => Ok((name.clone(), node.origin.clone())),
        other => {
            Err(node.origin.wrong(format!("`extends` requires non-blank file names, got {}", other.is_a())))
        }
    };
    match &extends.value {
        Value::List(all) => all.iter().map(name).collect(),
        _ => Ok(vec![name(extends)?]),
    }
}

fn missing(by: Origin, name: &str) -> ScenarioError {
    let near = SHIPPED.iter().map(|(other, _)| (known::distance(other, name), *other)).min();
    let near = near.filter(|(letters, _)| *letters <= name.len() / 3).map(|(_, near)| near);
    ScenarioError::Missing { by, name: name.to_owned(), near }
}
