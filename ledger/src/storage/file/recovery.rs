//! What a store's files have, and where the log ends.

use std::io;

use folio_sync::Arc;

use super::files::Files;
use super::index::{self, Runs};
use super::locations::Locations;
use super::options::{Cut, OpenError, OpenReport};
use super::record::{HEADER, Kind, Record, SHUT, may_begin};
use super::replay::{Part, apply, damage, walk};
use super::roll::Active;
use super::segment::{self, DATA, FORMAT, Head, Segment, all_bytes, begins, find, slot_of, written_after};
use super::{LOCK, snapshot};
use crate::position::Position;
use crate::storage::error::Damage;
use crate::storage::layer::{Directory, Mode, StoreFile};
use crate::storage::table::Table;

/// A segment that is in use.
struct Used {
    segment: Arc<Segment>,
    generation: u64,
    bytes: u32,
}

/// What the directory has.
struct Found {
    /// The newest first.
    used: Vec<Used>,
    /// Slots whose files were never used, and the first one that has no file.
    spare: Vec<u32>,
    next_slot: u32,
    /// One that is not ours, if there is any.
    foreign: Option<String>,
}

/// What is read from the segments.
pub(super) struct Log<F> {
    pub(super) table: Table,
    pub(super) index: Locations,
    /// Where the log ends, in the newest segment; none in a directory without a log.
    pub(super) active: Option<Active<F>>,
    pub(super) tail: Tail,
    /// Segments without anything that is needed, and their generations.
    pub(super) free: Vec<(u64, Arc<Segment>)>,
    /// Slots whose files were never used, and the first one that has no file.
    pub(super) spare: Vec<u32>,
    pub(super) next_slot: u32,
    /// The newest generation that was ever begun.
    pub(super) newest: u64,
    /// Damaged records of sealed segments: nothing but entries of ledgers that are there can be missing by them.
    doubts: Vec<Damage>,
    pub(super) report: OpenReport,
}

/// The end of the log, of which nothing shows that it is on disk.
#[derive(Default)]
pub(super) struct Tail {
    pub(super) from: u32,
    pub(super) bytes: Vec<u8>,
    /// Where the mark is with which the store was shut, if the log ends with one.
    pub(super) shut: Option<u32>,
    /// Something before the end is damaged, which shows by what is behind it.
    pub(super) is_flawed: bool,
}

/// Reads what a directory has.
pub(super) fn read<D: Directory>(files: &Files<D>) -> Result<Log<D::File>, OpenError> {
    let mut report = OpenReport::default();
    let found = look(files, &mut report.damages)?;
    if found.used.is_empty() && report.damages.is_empty() {
        if files.mode == Mode::Read {
            return Err(OpenError::NotFound { path: String::new() });
        }
        if let Some(file) = found.foreign {
            return Err(OpenError::NotAStore { path: String::new(), file });
        }
    }
    Ok(Log::read(files, found, report)?)
}

fn look<D: Directory>(files: &Files<D>, damages: &mut Vec<Damage>) -> Result<Found, OpenError> {
    let mut found = Found { used: Vec::new(), spare: Vec::new(), next_slot: 0, foreign: None };
    for name in files.directory.list()? {
        let Some(slot) = slot_of(&name) else {
            // Metadata may be beside the log.
            if name != LOCK
                && !name.starts_with("index-")
                && !name.starts_with("metadata")
                && !is_ignored(&name)
            {
                found.foreign = Some(name);
            }
            continue;
        };
        found.next_slot = found.next_slot.max(slot + 1);
        let mut segment = Segment::new(slot, 0);
        let file = files.get(&segment)?;
        segment.bytes = file.size()?;
        match segment::head(&*file)? {
            Head::Used { bytes, .. } if segment.bytes < bytes.into() => {
                damages.push(damage(&segment, segment.bytes, "the file is too short"));
            }
            Head::Used { generation, bytes } => {
                found.used.push(Used { segment: Arc::new(segment), generation, bytes });
            }
            Head::Unused => found.spare.push(slot),
            Head::Version(version) => {
                return Err(OpenError::Format { path: String::new(), found: version, supported: FORMAT });
            }
            Head::Damaged => damages.push(damage(&segment, 0, "both copies of the header are damaged")),
        }
    }
    found.used.sort_by_key(|used| std::cmp::Reverse(used.generation));
    for pair in found.used.windows(2) {
        if pair[0].generation == pair[1].generation {
            damages.push(damage(&pair[1].segment, 0, "another segment has the same generation"));
        }
    }
    Ok(found)
}

/// Returns `true` for files that operating systems and tools put into otherwise empty folders.
pub(crate) fn is_ignored(name: &str) -> bool {
    const NAMES: [&str; 5] =
        ["lost+found", "System Volume Information", "$RECYCLE.BIN", "desktop.ini", "Thumbs.db"];
    name.starts_with('.') || NAMES.contains(&name)
}

/// Returns the store id of the log in `directory`, or `None` if there is no readable, paired log. Takes no lock.
pub(crate) fn peek_store_id(directory: impl Directory) -> Option<u64> {
    let files = Files::new(directory, Mode::Read, 1);
    let Used { segment, generation, bytes } = look(&files, &mut Vec::new()).ok()?.used.into_iter().next()?;
    let bytes = all_bytes(&*files.get(&segment).ok()?, bytes).ok()?;
    let (mut at, mut store_id) = (DATA as usize, None);
    while store_id.is_none() {
        let (record, size) = Record::decode(bytes.get(at..)?, generation).ok()?;
        store_id = match record.kind {
            Kind::Snapshot => snapshot::decode(record.payload)?.store_id,
            Kind::Pair => Some(record.epoch),
            _ => None,
        };
        at += size;
    }
    store_id
}

impl<F: StoreFile> Log<F> {
    fn read<D: Directory<File = F>>(files: &Files<D>, found: Found, report: OpenReport) -> io::Result<Self> {
        let mut log = Self {
            table: Table::default(),
            index: Locations::default(),
            active: None,
            tail: Tail::default(),
            free: Vec::new(),
            spare: found.spare,
            next_slot: found.next_slot,
            newest: found.used.first().map_or(0, |used| used.generation),
            doubts: Vec::new(),
            report,
        };
        let mut segments = found.used.iter();
        // The newest segment that has a list of ledgers; what is newer was just being begun.
        for used in segments.by_ref() {
            if let Some(runs) = log.replay(files, used)? {
                log.take(files, used, runs)?;
                if log.report.damages.is_empty() {
                    log.report.damages.extend(missing_successor(files, &used.segment, used.generation));
                }
                break;
            }
        }
        for used in segments {
            let runs = match kept_index(files, used) {
                Some((runs, end)) => upgrade_index(files, used, runs, end)?,
                None => log.scan(files, used)?,
            };
            log.take(files, used, runs)?;
        }
        log.check();
        log.report.ledgers = log.table.ledgers.len();
        log.report.segments = log.index.segments.len();
        Ok(log)
    }

    /// Reads the newest segment; none if it has no list of ledgers and never had.
    fn replay<D: Directory<File = F>>(&mut self, files: &Files<D>, used: &Used) -> io::Result<Option<Runs>> {
        let Used { segment, generation, bytes: length } = used;
        let file = files.get(segment)?;
        let bytes = all_bytes(&*file, *length)?;
        let first = Record::decode(bytes.get(DATA as usize..).unwrap_or_default(), *generation);
        let snapshot = first.ok().filter(|(record, _)| record.kind == Kind::Snapshot);
        let Some((table, size)) =
            snapshot.and_then(|(record, size)| Some((snapshot::decode(record.payload)?, size)))
        else {
            if written_after(&bytes, *generation, DATA as usize, DATA).is_some() {
                self.report.damages.push(damage(segment, DATA.into(), "the list of ledgers is damaged"));
            } else {
                self.free.push((*generation, Arc::clone(segment)));
            }
            return Ok(None);
        };
        self.table = table;
        let mut runs = Runs::default();
        let table = &mut self.table;
        let damages = &mut self.report.damages;
        let before = damages.len();
        let (mut synced, mut shut) = (DATA, None);
        let from = DATA as usize + size;
        let end = walk(segment, &bytes, *generation, from, Part::Newest, damages, |at, end, record| {
            synced = synced.max(record.synced);
            shut = (record.kind == Kind::Mark && record.entry == SHUT).then_some(at);
            apply(table, &mut runs, (*generation, at), end, record);
        });
        let offset = u32::try_from(end).expect("a segment is smaller");
        // Even if nothing of it is whole.
        if begins(&bytes, *generation, end).next().is_some() {
            let records = whole_records(&bytes, *generation, end);
            self.report.cut = Some(Cut::new(segment.name.clone(), offset.into(), records));
        }
        self.report.scanned += 1;
        let unsure = bytes.get(synced as usize..end).unwrap_or_default();
        let is_flawed = self.report.damages.len() > before;
        self.tail = Tail { from: synced, bytes: unsure.to_vec(), shut, is_flawed };
        self.active = Some(Active {
            segment: Arc::clone(segment),
            file,
            generation: *generation,
            bytes: *length,
            offset,
            synced: DATA,
        });
        Ok(Some(runs))
    }

    /// Reads a sealed segment whose index is not there.
    fn scan<D: Directory<File = F>>(&mut self, files: &Files<D>, used: &Used) -> io::Result<Runs> {
        let Used { segment, generation, bytes: length } = used;
        let bytes = all_bytes(&*files.get(segment)?, *length)?;
        let mut runs = Runs::default();
        let (from, doubts) = (DATA as usize, &mut self.doubts);
        walk(segment, &bytes, *generation, from, Part::Sealed, doubts, |at, end, record| match record.kind {
            Kind::Entries | Kind::Moved => {
                if let Some(extent) = record.extent(at, end) {
                    runs.push(record.ledger, &extent);
                }
            }
            Kind::Create | Kind::Delete => runs.forget(record.ledger),
            Kind::Recover | Kind::Close | Kind::Snapshot | Kind::Mark | Kind::Pair => {}
        });
        self.report.scanned += 1;
        Ok(runs)
    }

    /// Adds a segment's live entries to the index. Must be called from the newest segment to the oldest.
    fn take<D: Directory<File = F>>(&mut self, files: &Files<D>, used: &Used, runs: Runs) -> io::Result<()> {
        let Used { segment, generation, .. } = used;
        // Entries of a ledger that was deleted are no damage, nor those of an earlier one of the same number.
        self.report.damages.retain(|damage| {
            let Some(at) = damage.position.filter(|_| damage.file == segment.name) else { return true };
            let row = self.table.ledgers.get(&at.ledger);
            row.is_some_and(|row| row.created < (*generation, damage.offset))
        });
        let mut runs = self.index.live_parts(&self.table, *generation, runs);
        measure(files, used, &mut runs)?;
        self.index.add_runs(segment, *generation, runs);
        let is_active = self.active.as_ref().is_some_and(|active| active.generation == *generation);
        if !is_active && !self.index.segments.contains_key(generation) {
            self.free.push((*generation, Arc::clone(segment)));
        }
        Ok(())
    }

    /// Entries that are missing are damage, wherever they were.
    fn check(&mut self) {
        for (&ledger, row) in &self.table.ledgers {
            let mut next = 0;
            let mut before = (String::new(), 0);
            let located = self.index.of(ledger);
            let ends = located.map(|one| (one.run.first, one.run.next, &one.segment.name, one.run.end));
            let none = String::new();
            for (first, after, name, end) in ends.chain([(row.next, row.next, &none, 0)]) {
                if first != next {
                    let position = Some(Position { ledger, entry: next });
                    missing(&mut self.report.damages, &mut self.doubts, position, &before, name);
                }
                next = after;
                before = (name.clone(), end);
            }
        }
    }
}

/// How many records there are from here on, whatever is between them.
fn whole_records(bytes: &[u8], generation: u64, mut from: usize) -> u64 {
    let mut count = 0;
    while let Some(at) = find(bytes, generation, from, |_| true) {
        count += 1;
        from = at + Record::decode(&bytes[at..], generation).map_or(HEADER, |(_, size)| size);
    }
    count
}

/// Notes that entries are missing, where damage was met, if it was.
fn missing(
    damages: &mut Vec<Damage>,
    doubts: &mut Vec<Damage>,
    position: Option<Position>,
    before: &(String, u32),
    after: &String,
) {
    let near =
        |damage: &Damage| damage.position.is_none() && (damage.file == before.0 || damage.file == *after);
    if let Some(damage) = damages.iter_mut().find(|damage| near(damage)) {
        damage.position = position;
        return;
    }
    if let Some(at) = doubts.iter().position(near) {
        damages.push(Damage { position, ..doubts.remove(at) });
        return;
    }
    let (file, offset) = before.clone();
    let (offset, what) = (offset.into(), "entries are missing");
    damages.push(Damage { position, key: None, file, offset, what });
}

/// Returns damage if the newest segment that was found is not the newest that was written.
pub(super) fn missing_successor<D: Directory>(
    files: &Files<D>,
    newest: &Segment,
    generation: u64,
) -> Option<Damage> {
    let is_sealed = index::proves_successor(&files.read_index(newest.slot)?, generation);
    is_sealed.then(|| damage(newest, newest.bytes, "a newer segment is missing: the log ends"))
}

/// The index that was kept beside a sealed segment, if it is whole and nothing came after it.
fn kept_index<D: Directory>(files: &Files<D>, used: &Used) -> Option<(Runs, u32)> {
    let bytes = files.read_index(used.segment.slot)?;
    let (runs, end) = index::decode(&bytes, used.generation)?;
    if end as usize + HEADER <= used.bytes as usize {
        let mut header = [0; HEADER];
        files.get(&used.segment).ok()?.read_at(end.into(), &mut header).ok()?;
        if may_begin(&header, used.generation) {
            return None;
        }
    }
    Some((runs, end))
}

/// Adds the sizes to an index of format 3 and saves it, so that its segment is read only once.
fn upgrade_index<D: Directory>(files: &Files<D>, used: &Used, mut runs: Runs, end: u32) -> io::Result<Runs> {
    if measure(files, used, &mut runs)? && files.mode != Mode::Read {
        let all = runs.0.iter().flat_map(|(&ledger, runs)| runs.iter().map(move |run| (ledger, run)));
        files.write_index(used.segment.slot, &index::encode(used.generation, end, &all.collect::<Vec<_>>()));
    }
    Ok(runs)
}

/// Reads a segment to compute the sizes of its runs if any is unknown. Returns whether it did.
fn measure<D: Directory>(files: &Files<D>, used: &Used, runs: &mut Runs) -> io::Result<bool> {
    if runs.0.values().flatten().all(|run| run.bytes > 0) {
        return Ok(false);
    }
    for run in runs.0.values_mut().flatten() {
        (run.bytes, run.payload) = (0, 0);
    }
    let Used { segment, generation, bytes } = used;
    let mut bytes = vec![0; (*bytes).max(DATA) as usize];
    segment::read_or_zero(&*files.get(segment)?, segment, 0, &mut bytes);
    // Damage is reported when the entries are read, as for any indexed segment.
    walk(segment, &bytes, *generation, DATA as usize, Part::Sealed, &mut Vec::new(), |at, end, record| {
        let mut runs = runs.0.get_mut(&record.ledger).into_iter().flatten();
        if let Some(extent) = record.extent(at, end)
            && let Some(run) = runs.find(|run| run.contains(record.entry, at))
        {
            run.add_size(&extent);
        }
    });
    Ok(true)
}
