//! What a scan of the records has found, and the gaps in ledgers that follow from it.

use std::ops::Range;

use crate::position::Position;
use crate::storage::error::Damage;
use crate::storage::file::index::EntryRun;
use crate::storage::file::pack;
use crate::storage::file::record::Record;
use crate::storage::log::LedgerInfo;

/// A number of entries, and the size of their payloads.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) entries: u64,
    pub(super) bytes: u64,
}

impl Totals {
    pub(super) fn add_run(&mut self, run: &EntryRun) {
        self.entries = self.entries.saturating_add(run.next_entry.abs_diff(run.first_entry));
        self.bytes += u64::from(run.payload_bytes);
    }

    /// Adds the intact entries of `record`.
    pub(super) fn add_record(&mut self, record: &Record<'_>) {
        for entry in pack::decode_entries(record.payload) {
            self.entries += 1;
            self.bytes += entry.len() as u64;
        }
    }
}

/// The entries that were found of a ledger that may be damaged.
pub(super) struct LedgerScan {
    info: LedgerInfo,
    pub(super) intact: Totals,
    /// In file order, which differs from entry order after compaction.
    spans: Vec<EntrySpan>,
}

/// Consecutive entries that were found in one segment.
struct EntrySpan {
    entries: Range<i64>,
    file: String,
    generation: u64,
    /// The offsets of the first and the last record.
    offsets: (u64, u64),
}

impl LedgerScan {
    pub(super) fn new(info: LedgerInfo) -> Self {
        Self { info, intact: Totals::default(), spans: Vec::new() }
    }

    pub(super) fn add_entries(&mut self, file: &str, offset: u64, record: &Record<'_>) {
        let Some(entries) = record.entry_ids() else { return };
        let generation = record.generation;

        match self.spans.last_mut() {
            Some(span) if span.generation == generation && span.entries.end == entries.start => {
                span.entries.end = entries.end;
                span.offsets.1 = offset;
            }
            _ => self.spans.push(EntrySpan {
                entries,
                file: file.to_owned(),
                generation,
                offsets: (offset, offset),
            }),
        }
        self.intact.add_record(record);
    }
}

#[derive(Default)]
pub(super) struct Findings {
    pub(super) intact_records: u64,
    /// The damaged records and the gaps in ledgers, each with the generation of its segment.
    pub(super) damages: Vec<(u64, Damage)>,
}

impl Findings {
    pub(super) fn add_damage(
        &mut self,
        generation: u64,
        file: &str,
        offset: u64,
        position: Option<Position>,
        what: &'static str,
    ) {
        self.damages.push((generation, Damage { position, key: None, file: file.to_owned(), offset, what }));
    }

    /// Reports the first entry of each gap in a ledger.
    pub(super) fn report_gaps(&mut self, LedgerScan { info, mut spans, .. }: LedgerScan) {
        spans.sort_by_key(|span| span.entries.start);
        let entries = info.last + 1..i64::MAX;
        spans.push(EntrySpan { entries, file: String::new(), generation: u64::MAX, offsets: (0, 0) });
        let (mut next, mut previous) = (0, (0, 0));
        for EntrySpan { entries, file, generation, offsets } in spans {
            if entries.start > next {
                let position = Some(Position { ledger: info.ledger, entry: next });
                // An unidentified bad record between the two spans explains the gap.
                let between = previous..(generation, offsets.0);
                let cause = self.damages.iter_mut().find(|(generation, damage)| {
                    damage.position.is_none() && between.contains(&(*generation, damage.offset))
                });
                match cause {
                    Some((_, damage)) => damage.position = position,
                    None => {
                        self.add_damage(
                            generation,
                            &file,
                            offsets.0,
                            position,
                            "entries are missing before the record",
                        );
                    }
                }
            }
            (next, previous) = (entries.end, (generation, offsets.1));
        }
    }
}
