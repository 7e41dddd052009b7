//! Copies everything intact from a damaged store into a new one, [imports](import) a sound one, or [restores](restore)
//! a backup.

mod appender;
mod copy;
mod import;
mod plan;
mod release;
mod report;
mod restore;
mod restored;
mod salvaged;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use folio_log::unstable::{SalvageReader, is_ignored_file, resolve};

use self::copy::Destination;
pub use self::import::{ImportConversion, ImportError, ImportSource, ImportSurvey};
use self::plan::Plan;
pub use self::release::release_rescued;
pub use self::report::{RepairError, RepairReport};
pub use self::restore::{RestoreError, StoredBackup};
pub(crate) use self::restored::adopt_if_backup;
use self::restored::first_id_after_restore;
pub use self::restored::{COPIED_KEY, IDENTITY_KEY};
use self::salvaged::Adjust;
pub use self::salvaged::SalvagedLedger;
use crate::catalog::Catalog;
use crate::storage::backup::{INVENTORY_FILE, extent};
use crate::storage::layer::{Directory, RealDirectory};
use crate::storage::{BackupMarks, FileStorage, OpenError, RedbMetadata, StoreError};

type Source = SalvageReader<RealDirectory>;
/// The last callback of [`repair_and_finish`].
type Finish<'a> = Box<dyn FnOnce(FileStorage, RedbMetadata) -> Result<(), StoreError> + 'a>;

/// Copies all intact entries, cursors and properties from the store in `source` to a new store in `into`.
///
/// Ledger lists that are missing, outdated or damaged are rebuilt from the log. Where a cursor may have been
/// lost, the entries are held until a durable cursor has consumed them or they are
/// [released](crate::ManagedLedger::release_rescued).
///
/// Lost properties are reported, but hold nothing. If they decide what is retained, use [`repair_with`]. For a
/// broker's policies, `folio::repair` does that.
///
/// The source must not be open, and is not changed. `into` is created if needed. This function blocks, and
/// calls `progress` with the percentage done.
///
/// # Errors
/// Fails if the source is not a store or is open, if `into` is not empty or is inside the source, or if the
/// copy cannot be written. Damage is not an error: the report lists it.
pub fn repair(
    source: impl AsRef<Path>,
    into: impl AsRef<Path>,
    progress: impl FnMut(u64),
) -> Result<RepairReport, RepairError> {
    repair_with(source, into, progress, |_| ())
}

/// Like [`repair`], but first lets `adjust` replace lost properties and hold managed ledgers.
///
/// `adjust` gets the managed ledgers by name. Adding or removing one has no effect.
///
/// ```no_run
/// let report = folio_ledger::repair_with("data", "data-new", drop, |ledgers| {
///     for ledger in ledgers.values_mut() {
///         ledger.must_hold = ledger.has_lost_properties || ledger.may_have_lost_properties;
///     }
/// })?;
/// # Ok::<(), folio_ledger::RepairError>(())
/// ```
///
/// # Errors
/// Fails like [`repair`].
pub fn repair_with(
    source: impl AsRef<Path>,
    into: impl AsRef<Path>,
    progress: impl FnMut(u64),
    adjust: impl FnOnce(&mut BTreeMap<String, SalvagedLedger>),
) -> Result<RepairReport, RepairError> {
    repair_with_values(source, into, progress, |ledgers, _| adjust(ledgers))
}

/// Like [`repair_with`], but `adjust` also gets the application's own values in the metadata store, by key.
///
/// It may add, replace and remove values. A damaged value is `None`, and is not copied. If the damage has hit
/// a key, values are missing instead, and [`SalvagedLedger::may_have_lost_properties`] is set. A copy with any
/// such value gets the [raised format](crate::storage::Change::raise_format).
///
/// # Errors
/// Fails like [`repair`].
pub fn repair_with_values(
    source: impl AsRef<Path>,
    into: impl AsRef<Path>,
    progress: impl FnMut(u64),
    adjust: impl FnOnce(&mut BTreeMap<String, SalvagedLedger>, &mut BTreeMap<String, Option<Bytes>>),
) -> Result<RepairReport, RepairError> {
    repair_and_finish(source, into, progress, adjust, |_, _| Ok(()))
}

/// Like [`repair_with_values`], but then passes the stores of the copy to `finish`, which must drop them.
///
/// The copy cannot be opened unless `finish` has succeeded.
///
/// # Errors
/// Fails like [`repair`], or with the error of `finish`.
#[doc(hidden)]
pub fn repair_and_finish(
    source: impl AsRef<Path>,
    into: impl AsRef<Path>,
    mut progress: impl FnMut(u64),
    adjust: impl FnOnce(&mut BTreeMap<String, SalvagedLedger>, &mut BTreeMap<String, Option<Bytes>>),
    finish: impl FnOnce(FileStorage, RedbMetadata) -> Result<(), StoreError>,
) -> Result<RepairReport, RepairError> {
    copy_intact(source.as_ref(), into.as_ref(), &mut progress, Box::new(adjust), Box::new(finish))
}

/// Performs a repair. Not generic, so that it is compiled once instead of in each calling crate.
fn copy_intact(
    source: &Path,
    into: &Path,
    progress: &mut dyn FnMut(u64),
    adjust: Adjust<'_>,
    finish: Finish<'_>,
) -> Result<RepairReport, RepairError> {
    let failed_at = |path: &Path, error: io::Error| OpenError::from(error).with_path(path.display());
    let resolved = resolve(into).map_err(|error| failed_at(into, error))?;
    if resolved.starts_with(source.canonicalize().map_err(|error| failed_at(source, error))?) {
        return Err(RepairError::InsideSource(into.to_owned()));
    }
    match RealDirectory::new(&resolved).list() {
        Ok(names) if !names.iter().all(|name| is_ignored_file(name)) => {
            return Err(RepairError::NotEmpty(into.to_owned()));
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed_at(into, error).into()),
        _ => {}
    }

    let log = SalvageReader::open(RealDirectory::new(source), |done, total| progress(50 * done / total));
    let log = log.map_err(|error| error.with_path(source.display()))?;
    let mut report = RepairReport::default();
    let mut plan = Plan::new(&log, Catalog::read(source)?, &mut report);
    plan.adjust(adjust);

    // The repair of a backup is a restore too. Damage can make a backup look used.
    let marks = BackupMarks::read(source)?;
    let has_lost_marks = marks.restored.is_none() && source.join(INVENTORY_FILE).exists();
    if marks.is_unused_backup() || marks.extent.is_some() || has_lost_marks {
        plan.next_ledger_id = first_id_after_restore(plan.next_ledger_id);
    }
    match extent::differences(source, &marks, None) {
        Ok(damages) => {
            report.other_losses.extend(damages.iter().map(|damage| format!("possibly entries: {damage}")));
        }
        Err(error) => report.other_losses.push(format!("possibly entries: {error}")),
    }

    create_durably(&resolved).map_err(|error| failed_at(into, error))?;
    let ledgers = plan.managed.values().flat_map(|managed| managed.ledgers.values());
    let total: u64 = ledgers.map(|ledger| ledger.intact().cast_unsigned()).sum();
    Destination::create(&resolved, &log, &mut report, &mut |done| progress(50 + 49 * done / total))?
        .write(plan, finish)?;
    progress(100);
    Ok(report)
}

/// Creates a directory and its missing parents so that they survive a power loss.
fn create_durably(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.exists()) else { return Ok(()) };
    create_durably(parent)?;
    std::fs::create_dir(path)?;
    RealDirectory::new(parent).sync()
}
