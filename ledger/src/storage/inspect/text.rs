//! The human-readable form of an [`Inspection`].
//!
//! Names and keys come from the store and can contain control characters, so they are always escaped.

use std::fmt;
use std::io::{self, Write};

use super::{Contents, CursorReport, Inspection, LedgerReport, METADATA_FILE, ManagedReport, rendered};
use crate::storage::LedgerInfo;

/// Formats `value` followed by the singular or plural form of a noun.
fn count(value: u64, singular: &str, plural: &str) -> String {
    format!("{value} {}", if value == 1 { singular } else { plural })
}

fn write_ledger(out: &mut dyn Write, report: &LedgerReport) -> io::Result<()> {
    let LedgerInfo { ledger, epoch, last, closed, .. } = report.info;
    write!(out, "ledger {ledger} of {}: ", report.group.escape_debug())?;
    if let Ok(last) = u64::try_from(last) {
        let total = last + 1;
        write!(out, "{}", count(total, "entry", "entries"))?;
        if report.entries != total {
            write!(out, " ({} intact)", report.entries)?;
        }
        write!(out, ", {}", count(report.bytes, "byte", "bytes"))?;
    } else {
        write!(out, "empty")?;
    }
    writeln!(out, ", epoch {epoch}, {}", if closed { "closed" } else { "open" })
}

impl fmt::Display for Inspection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&rendered(|out| self.write_text(self, out)))
    }
}

impl Inspection {
    /// Writes the inspection with `contents` in place of its own lists, and without a final newline.
    pub(crate) fn write_text(&self, contents: &dyn Contents, out: &mut dyn Write) -> io::Result<()> {
        let mut ledgers = 0;
        contents.visit_ledgers(&mut |ledger| {
            ledgers += 1;
            write_ledger(out, &ledger)
        })?;

        let ledgers = count(ledgers, "ledger", "ledgers");
        let segments = count(self.segments as u64, "segment", "segments");
        writeln!(out, "log: {ledgers}, {segments}, {}", count(self.records, "record", "records"))?;
        if let Some(metadata) = &self.metadata {
            let values = count(metadata.values, "value", "values");
            writeln!(out, "metadata: {values}, {}", count(metadata.bytes, "byte", "bytes"))?;
        } else {
            writeln!(out, "no {METADATA_FILE}: only the log was checked")?;
        }

        contents.visit_managed(&mut |managed| writeln!(out, "{managed}"))?;

        for key in &self.strays {
            writeln!(
                out,
                "orphaned metadata key {}: no readable managed ledger or cursor uses it",
                key.escape_debug()
            )?;
        }
        for ledger in &self.unlisted {
            writeln!(
                out,
                "ledger {ledger} holds entries but is not listed in the metadata; \
                 `folio repair` makes it readable"
            )?;
        }
        if let Some(cut) = &self.cut {
            write!(
                out,
                "ignored an incomplete write in {} at offset {}",
                cut.file.escape_debug(),
                cut.offset
            )?;
            if cut.records > 0 {
                write!(out, " and {} after it", count(cut.records, "intact record", "intact records"))?;
            }
            writeln!(out)?;
        }
        for damage in self.all_damages() {
            writeln!(out, "DAMAGED: {damage}")?;
        }
        for mismatch in &self.mismatches {
            writeln!(out, "DAMAGED: {mismatch}")?;
        }
        write!(out, "{}", if self.is_sound() { "sound" } else { "DAMAGED" })
    }
}

/// Writes one line for the managed ledger and one for each cursor.
impl fmt::Display for ManagedReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.escape_debug();
        let ledgers = count(self.ledgers as u64, "ledger", "ledgers");
        let properties = count(self.properties as u64, "property", "properties");
        write!(
            f,
            "managed ledger {name} (ID {}): {ledgers}, {properties}, epoch {}",
            self.number, self.epoch
        )?;
        if let Some(end) = self.terminated {
            write!(f, ", terminated at {end}")?;
        }
        if self.holds_rescued {
            f.write_str(", holds rescued entries")?;
        }
        if self.is_deleted {
            f.write_str(", being deleted")?;
        }
        self.cursors.iter().try_for_each(|cursor| write!(f, "\n  {cursor}"))
    }
}

impl fmt::Display for CursorReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cursor {}: first unacknowledged {}, ", self.name.escape_debug(), self.mark_deleted)?;
        match self.deleted_behind {
            Some(acked) => write!(f, "{} acknowledged", count(acked, "later entry", "later entries"))?,
            None => f.write_str("later acknowledgements unreadable")?,
        }
        write!(f, ", {}, epoch {}", count(self.properties as u64, "property", "properties"), self.epoch)
    }
}

#[cfg(test)]
mod tests {
    use folio_log::storage::Position;

    use super::*;
    use crate::storage::Cut;

    #[test]
    fn log_report_pluralizes_counts_and_escapes_names() {
        let ledger = |id, last, entries| {
            LedgerReport::new("a\nb".into(), LedgerInfo::new(id, 1, last, true), entries, entries)
        };
        let inspection = Inspection {
            ledgers: vec![ledger(1, -1, 0), ledger(2, 0, 1), ledger(3, 4, 3)],
            segments: 1,
            records: 9,
            strays: vec!["k\u{1b}".into()],
            cut: Some(Cut::new("segment".into(), 512, 1)),
            ..Inspection::default()
        };
        let expected = [
            r"ledger 1 of a\nb: empty, epoch 1, closed",
            r"ledger 2 of a\nb: 1 entry, 1 byte, epoch 1, closed",
            r"ledger 3 of a\nb: 5 entries (3 intact), 3 bytes, epoch 1, closed",
            "log: 3 ledgers, 1 segment, 9 records",
            "no metadata.redb: only the log was checked",
            r"orphaned metadata key k\u{1b}: no readable managed ledger or cursor uses it",
            "ignored an incomplete write in segment at offset 512 and 1 intact record after it",
            "sound",
        ];
        assert_eq!(inspection.to_string(), expected.join("\n"));
    }

    #[test]
    fn managed_report_describes_acknowledgements_and_escapes_names() {
        let cursor = |deleted_behind| CursorReport {
            name: "c\r".into(),
            mark_deleted: Position { ledger: 7, entry: 1 },
            deleted_behind,
            properties: 1,
            epoch: 2,
        };
        let report = ManagedReport {
            property_values: std::collections::BTreeMap::new(),
            name: "a\nb".into(),
            number: 4,
            epoch: 2,
            ledgers: 1,
            properties: 0,
            terminated: None,
            is_deleted: false,
            holds_rescued: true,
            cursors: vec![cursor(Some(19)), cursor(None)],
        };
        let expected = [
            r"managed ledger a\nb (ID 4): 1 ledger, 0 properties, epoch 2, holds rescued entries",
            r"  cursor c\r: first unacknowledged 7:1, 19 later entries acknowledged, 1 property, epoch 2",
            r"  cursor c\r: first unacknowledged 7:1, later acknowledgements unreadable, 1 property, epoch 2",
        ];
        assert_eq!(report.to_string(), expected.join("\n"));
    }
}
