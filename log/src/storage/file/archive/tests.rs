//! Tests of the tables against a map in memory.

use std::collections::BTreeMap;

use super::merge::{Changes, apply_changes};
use super::output::Output;
use super::{Archive, JobControl};
use crate::storage::file::files::SegmentFiles;
use crate::storage::layer::{Mode, SimDirectory};
use crate::storage::{Seed, StoreError};

/// Returns one of 2,000 keys. Their length makes a table of all of them three levels deep.
fn random_key(seed: &mut Seed) -> Vec<u8> {
    format!("{:-<300}", seed.below(2000)).into_bytes()
}

fn random_changes(seed: &mut Seed) -> Changes {
    let mut changes = Changes::new();
    for _ in 0..1 << seed.below(10) {
        let value = seed.below(100).to_string().repeat(usize::try_from(seed.below(4)).unwrap());
        changes.insert(random_key(seed), seed.happens(700).then(|| value.into_bytes()));
    }
    changes
}

#[test]
fn merged_tables_equal_a_map() {
    let files = SegmentFiles::new(SimDirectory::new(), Mode::Write, 16);
    let control = JobControl::new(0);
    let output = Output::new(&files, &control);
    let mut seed = Seed::new(1);
    let mut archive = Archive::default();
    let mut expected = BTreeMap::new();

    for _ in 0..60 {
        let changes = random_changes(&mut seed);
        archive.tables = apply_changes(archive.reader(&files), &changes, u64::MAX, &output).unwrap();
        for (key, value) in changes {
            match value {
                Some(value) => expected.insert(key, value),
                None => expected.remove(&key),
            };
        }

        let reader = archive.reader(&files);
        let items = reader.collect(&[], |key, value| Some((key.to_vec(), value.to_vec()))).unwrap();
        assert!(items.iter().map(|(key, value)| (key, value)).eq(&expected));
        for _ in 0..50 {
            let key = random_key(&mut seed);
            assert_eq!(reader.get(&key, |value| Some(value.to_vec())).unwrap().as_ref(), expected.get(&key));
        }
        assert!(archive.tables.len() <= 8, "{} tables", archive.tables.len());
    }
    assert!(archive.tables.iter().any(|table| table.depth >= 3));
}

#[test]
fn every_damaged_byte_of_a_table_is_reported() {
    let directory = SimDirectory::new();
    let files = SegmentFiles::new(directory.clone(), Mode::Write, 16);
    let control = JobControl::new(0);
    let changes = (1..7).map(|key| (vec![key], Some(vec![key; 900]))).collect();
    let tables =
        apply_changes(Archive::default().reader(&files), &changes, 0, &Output::new(&files, &control));
    let tables = tables.unwrap();
    assert_eq!(tables[0].depth, 2);

    let name = &tables[0].file.name;
    let intact = directory.bytes(name);
    for offset in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[offset] ^= 1 << (offset % 8);
        let directory = SimDirectory::new();
        directory.put(name, damaged);

        let archive = Archive { tables: tables.clone(), ..Archive::default() };
        let verified = archive.reader(&SegmentFiles::new(directory, Mode::Read, 16)).verify();
        assert!(
            matches!(verified, Err(StoreError::Damaged(damage)) if damage.file == *name),
            "offset {offset}"
        );
    }
}
