//! The crates that are checked, with their operations and exceptions.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::exceptions::Exceptions;
use super::operation::Operation;
use super::source;
use crate::Result;
use crate::workspace::stdout_of;

/// The folder of the exception tables.
const TABLES: &str = "ci/atomics";

/// The modules that hold test code, or replace the standard library under loom.
const TEST_MODULES: [&str; 6] = ["models", "tests", "test_util", "loom_backend", "probed", "simulated"];

/// A crate in `primitives/`, or `cache/`.
pub(super) struct Package {
    /// The path from the repository root.
    folder: String,
    /// The operations of the product code.
    pub(super) operations: Vec<Operation>,
    /// The locations of those operations, and of the test-only ones in the same files.
    locations: BTreeSet<String>,
    /// The product files that choose a size or a path for the models with `cfg!`.
    files_with_loom_settings: BTreeSet<String>,
    pub(super) exceptions: Exceptions,
}

impl Package {
    /// Returns every checked crate of the working tree.
    pub(super) fn load_all() -> Result<Vec<Self>> {
        let list = ["ls-files", "--cached", "--others", "--exclude-standard", "primitives", "cache", TABLES];
        let listed = stdout_of("git", &list)?;
        let files: BTreeSet<_> = listed.lines().filter(|file| Path::new(file).is_file()).collect();

        let folders: BTreeSet<_> =
            files.iter().filter_map(|file| Some(file.split_once("/src/")?.0)).collect();
        let packages: Vec<_> =
            folders.into_iter().map(|folder| Self::load(folder, &files)).collect::<Result<_>>()?;

        let is_table = |file: &&&str| Path::new(file).starts_with(TABLES);
        match files
            .iter()
            .filter(is_table)
            .find(|file| packages.iter().all(|package| package.table() != **file))
        {
            Some(table) => Err(format!("{table} is the table of no crate").into()),
            None => Ok(packages),
        }
    }

    fn load(folder: &str, files: &BTreeSet<&str>) -> Result<Self> {
        let mut package = Self {
            folder: folder.to_owned(),
            operations: Vec::new(),
            locations: BTreeSet::new(),
            files_with_loom_settings: BTreeSet::new(),
            exceptions: Exceptions::default(),
        };
        package.exceptions = Exceptions::load(&package.table())?;

        for file in files {
            if package.is_product_file(file) {
                let text = fs::read_to_string(file)?;
                if text.lines().any(|line| line.contains("cfg!(") && line.contains("loom")) {
                    package.files_with_loom_settings.insert((*file).to_owned());
                }

                let scanned = source::scan(file, &text)?;
                package.locations.extend(scanned.operations.iter().map(Operation::location));
                package.locations.extend(scanned.test_locations);
                package.operations.extend(scanned.operations);
            }
        }
        Ok(package)
    }

    fn short_name(&self) -> &str {
        self.folder.rsplit('/').next().unwrap_or_default()
    }

    /// Returns the name that cargo knows the crate by.
    pub(super) fn name(&self) -> String {
        format!("folio-{}", self.short_name())
    }

    /// Returns the path of the crate's exception table.
    pub(super) fn table(&self) -> String {
        format!("{TABLES}/{}.toml", self.short_name())
    }

    /// Returns the path of `file` within the crate's `src`, if it is Rust code there.
    fn source_path<'a>(&self, file: &'a str) -> Option<&'a str> {
        file.strip_prefix(&self.folder)?.strip_prefix("/src/")?.strip_suffix(".rs")
    }

    fn is_product_file(&self, file: &str) -> bool {
        self.source_path(file)
            .is_some_and(|path| !path.split('/').any(|module| TEST_MODULES.contains(&module)))
    }

    /// Returns `true` if `file` can hold models of the crate, or change what they reach.
    pub(super) fn is_model_file(&self, file: &str) -> bool {
        let public_models = format!("loom-tests/tests/{}", self.short_name().replace('-', "_"));
        file.starts_with(&public_models)
            || self.files_with_loom_settings.contains(file)
            || (self.source_path(file).is_some() && !self.is_product_file(file))
    }

    /// Returns `true` if a model has recorded a location in product code where the source shows no operation.
    pub(super) fn is_unlisted(&self, location: &str) -> bool {
        let file = location.split(':').next().unwrap_or_default();
        self.is_product_file(file) && !self.locations.contains(location)
    }
}
