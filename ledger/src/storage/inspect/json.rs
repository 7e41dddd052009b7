//! The JSON form of an [`Inspection`].
//!
//! This uses miniserde because linking `serde_json` adds `PartialEq<Value>` impls to the primitive types,
//! which breaks type inference in dependent crates, for example in `assert_eq!(numbers, [])`.

use std::borrow::Cow;
use std::io::{self, Write};

use folio_log::storage::Position;
use miniserde::Serialize;
use miniserde::ser::{Fragment, Map};

use super::{Contents, CursorReport, Inspection, LedgerReport, ManagedReport, rendered};
use crate::storage::Damage;

type Field<'a> = (&'static str, Box<dyn Serialize + 'a>);

/// A JSON object whose keys keep their insertion order.
#[derive(Default)]
struct Object<'a>(Vec<Field<'a>>);

impl<'a> Object<'a> {
    fn with(mut self, key: &'static str, value: impl Serialize + 'a) -> Self {
        self.0.push((key, Box::new(value)));
        self
    }

    fn with_position(self, position: Position) -> Self {
        self.with("ledger", position.ledger).with("entry", position.entry)
    }
}

impl Serialize for Object<'_> {
    fn begin(&self) -> Fragment<'_> {
        Fragment::Map(Box::new(Fields(self.0.iter())))
    }
}

struct Fields<'a>(std::slice::Iter<'a, Field<'a>>);

impl Map for Fields<'_> {
    fn next(&mut self) -> Option<(Cow<'_, str>, &dyn Serialize)> {
        let (key, value) = self.0.next()?;
        Some((Cow::Borrowed(key), &**value))
    }
}

impl Inspection {
    /// Returns the inspection as one JSON object, followed by a newline.
    pub fn to_json(&self) -> String {
        rendered(|out| self.write_json(self, out)) + "\n"
    }

    /// Writes the inspection with `contents` in place of its own lists, and without a final newline.
    pub(crate) fn write_json(&self, contents: &dyn Contents, out: &mut dyn Write) -> io::Result<()> {
        let cut = self.cut.as_ref().map(|cut| {
            Object::default().with("file", &cut.file).with("offset", cut.offset).with("records", cut.records)
        });
        let metadata = self
            .metadata
            .as_ref()
            .map(|report| Object::default().with("values", report.values).with("bytes", report.bytes));

        let Self { segments, records, .. } = self;
        write!(out, r#"{{"sound":{},"segments":{segments},"records":{records}"#, self.is_sound())?;
        write_array(out, "ledgers", |push| contents.visit_ledgers(&mut |report| push(&ledger(&report))))?;
        write_field(out, "cut", &cut)?;
        write_field(out, "metadata", &metadata)?;
        write_array(out, "managed", |push| {
            contents.visit_managed(&mut |report| push(&managed_ledger(&report)))
        })?;
        write_field(out, "unlisted", &self.unlisted)?;
        write_field(out, "mismatches", &self.mismatches)?;
        write_field(out, "strays", &self.strays)?;
        write_array(out, "damages", |push| self.all_damages().try_for_each(|found| push(&damage(found))))?;
        write!(out, "}}")
    }
}

/// Writes a field that follows another.
fn write_field(out: &mut dyn Write, key: &str, value: &dyn Serialize) -> io::Result<()> {
    write!(out, r#","{key}":{}"#, miniserde::json::to_string(value))
}

/// Like [`write_field`], for an array whose elements `fill` passes to its argument one by one.
fn write_array(
    out: &mut dyn Write,
    key: &str,
    fill: impl FnOnce(&mut dyn FnMut(&Object<'_>) -> io::Result<()>) -> io::Result<()>,
) -> io::Result<()> {
    write!(out, r#","{key}":["#)?;

    let mut separator = "";
    fill(&mut |element| {
        write!(out, "{}{}", std::mem::replace(&mut separator, ","), miniserde::json::to_string(element))
    })?;
    write!(out, "]")
}

fn ledger(report: &LedgerReport) -> Object<'_> {
    Object::default()
        .with("ledger", report.info.ledger)
        .with("group", &report.group)
        .with("epoch", report.info.epoch)
        .with("last", report.info.last)
        .with("closed", report.info.closed)
        .with("entries", report.entries)
        .with("bytes", report.bytes)
}

fn managed_ledger(report: &ManagedReport) -> Object<'_> {
    Object::default()
        .with("name", &report.name)
        .with("number", report.number)
        .with("epoch", report.epoch)
        .with("ledgers", report.ledgers)
        .with("properties", report.properties)
        .with("terminated", report.terminated.map(|end| Object::default().with_position(end)))
        .with("deleted", report.is_deleted)
        .with("rescued", report.holds_rescued)
        .with("cursors", report.cursors.iter().map(cursor).collect::<Vec<_>>())
}

fn cursor(report: &CursorReport) -> Object<'_> {
    Object::default()
        .with("name", &report.name)
        .with_position(report.mark_deleted)
        .with("deleted_behind", report.deleted_behind)
        .with("properties", report.properties)
        .with("epoch", report.epoch)
}

fn damage(damage: &Damage) -> Object<'_> {
    let mut object = Object::default();
    if let Some(position) = damage.position {
        object = object.with_position(position);
    }
    if let Some(key) = &damage.key {
        object = object.with("key", key);
    }
    object.with("file", &damage.file).with("offset", damage.offset).with("what", damage.what)
}

#[cfg(test)]
mod tests {
    use super::Inspection;

    #[test]
    fn text_is_quoted() {
        let json =
            Inspection { strays: vec!["a\"b\\c\n\u{1}é".to_owned()], ..Inspection::default() }.to_json();
        assert!(json.contains(r#""strays":["a\"b\\c\n\u0001é"]"#), "{json}");
    }
}
