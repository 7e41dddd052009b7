//! Repairs a store of metadata format 2, before and after its migration.

use std::fs;

use folio_ledger::RepairReport;

use super::{secured, unpack, verify};

/// The number of settings in the archive.
const SETTINGS: usize = 38;

/// The records in the archive whose loss a repair reports, as the report names them.
const RECORDS: [&str; 9] = [
    r#"cluster "eu""#,
    r#"tenant "shop""#,
    r#"namespace "old/ns""#,
    r#"namespace "public/default""#,
    r#"namespace "shop/empty""#,
    r#"topic "non-persistent://old/ns/ticks""#,
    r#"topic "persistent://old/ns/events""#,
    "dynamic settings",
    "deletion of the tenant",
];

fn lost_records(report: &RepairReport) -> Vec<&'static str> {
    let is_lost =
        |record: &&str| report.other_losses.iter().any(|loss| loss.contains(&format!("the {record}")));
    RECORDS.into_iter().filter(is_lost).collect()
}

/// Returns `file` with a flipped bit in each copy of `text`.
fn damaged(file: &[u8], text: &str) -> Vec<u8> {
    let mut bytes = file.to_vec();
    let starts = (0..file.len()).filter(|&at| file[at] == text.as_bytes()[0]);
    starts.filter(|&at| file[at..].starts_with(text.as_bytes())).for_each(|at| bytes[at] ^= 1);
    assert!(bytes != file, "{text:?} is not stored");
    bytes
}

#[test]
#[ignore = "slow"]
fn a_repair_finds_the_same_losses_before_and_after_the_migration() {
    let data = unpack("3234d21e");
    let path = data.path().join("metadata.redb");
    for tenant_key in ["ledgers/folio://tenant/", "catalog/record/tenant/"] {
        let sound = fs::read(&path).unwrap();
        let repair = |lost: &[&str], held: &[&str]| {
            let new = tempfile::tempdir().unwrap();
            let report = folio::repair(data.path(), new.path(), drop).unwrap();
            assert_eq!(lost_records(&report), lost, "{report}");
            assert_eq!(report.held, held, "{report}");
            assert_eq!(report.is_lossless(), lost.is_empty(), "{report}");
            new
        };
        verify(&secured(&[]).open(repair(&[], &[]).path()).unwrap(), SETTINGS);
        for (text, lost, held) in [
            ("isAllowAutoUpdateSchema", r#"namespace "shop/empty""#, &[][..]),
            (tenant_key, r#"tenant "shop""#, &["orders"]),
        ] {
            fs::write(&path, damaged(&sound, text)).unwrap();
            let error = secured(&[]).open(data.path()).unwrap_err().to_string();
            assert!(error.contains("damaged"), "{error}");
            repair(&[lost], held);
        }
        fs::remove_file(&path).unwrap();
        repair(&RECORDS, &["orders"]);

        fs::write(&path, sound).unwrap();
        secured(&[]).open(data.path()).unwrap().shutdown().unwrap();
    }
}
