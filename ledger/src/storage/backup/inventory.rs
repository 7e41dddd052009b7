//! The list of the verified files in a backup or in its staging directory.
//!
//! Each line has a name, a space and a hexadecimal number. A later line overrides an earlier one.
//!
//! | Name | Number |
//! |---|---|
//! | `store` | The store's ID |
//! | `origin` | The [backup that the store was restored from](super::history::origin). Earlier releases do not write it. |
//! | `metadata.redb` | A digest of that file, which every start of a server changes |
//! | A file of the log | A [stamp](file_stamp) of the copy, seeded with the source's, so a change to either shows |
//! | The same with `#` at its end | The digest of that file, as in the extent. Earlier releases do not write it. |
//!
//! A lost or torn line of a log file only makes the next backup compare that file's contents.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use folio_log::unstable::platform;

use super::destination::private_file;
use super::protocol::{SourceFile, file_stamp};

/// Stores ignore names that start with a dot.
pub(crate) const INVENTORY_FILE: &str = ".inventory";
pub(super) const STORE_ID: &str = "store";
pub(super) const ORIGIN: &str = "origin";

#[derive(Default)]
pub(super) struct Inventory(pub(super) BTreeMap<String, u64>);

impl Inventory {
    /// Reads the inventory of `directory`. A missing one is empty.
    pub(super) fn read(directory: &Path) -> io::Result<Self> {
        let bytes = match std::fs::read(directory.join(INVENTORY_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };

        let parse = |line: &str| {
            let (name, number) = line.split_once(' ')?;
            Some((name.to_owned(), u64::from_str_radix(number, 16).ok()?))
        };
        Ok(Self(String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect()))
    }

    /// Returns `true` if `directory` has a verified copy of `file`.
    pub(super) fn has_copy(&self, directory: &Path, file: &SourceFile) -> bool {
        stamp_of_copy(directory, file).is_ok_and(|stamp| self.0.get(&file.name) == Some(&stamp))
    }

    pub(super) fn digest_of(&self, file: &SourceFile) -> Option<u64> {
        self.0.get(&digest_name(file)).copied()
    }

    /// Adds the copy of `file` in `directory`, which must be verified and durable.
    pub(super) fn add(&mut self, directory: &Path, file: &SourceFile, digest: u64) -> io::Result<()> {
        let stamp = stamp_of_copy(directory, file)?;
        self.0.insert(file.name.clone(), stamp);
        self.0.insert(digest_name(file), digest);

        let mut stored = private_file().append(true).open(directory.join(INVENTORY_FILE))?;
        stored.write_all([line(&digest_name(file), digest), line(&file.name, stamp)].concat().as_bytes())
    }

    /// Replaces the stored inventory, which may have lines of earlier attempts, and syncs it.
    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        let mut stored = BufWriter::new(private_file().truncate(true).open(directory.join(INVENTORY_FILE))?);
        for (name, &number) in &self.0 {
            stored.write_all(line(name, number).as_bytes())?;
        }
        platform::sync_all(&stored.into_inner()?)
    }
}

fn digest_name(file: &SourceFile) -> String {
    format!("{}#", file.name)
}

fn line(name: &str, number: u64) -> String {
    format!("{name} {number:016x}\n")
}

fn stamp_of_copy(directory: &Path, file: &SourceFile) -> io::Result<u64> {
    file_stamp(file.stamp, &directory.join(&file.name).metadata()?)
}
