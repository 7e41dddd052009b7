//! Imports data directories into clusters on the in-memory engines.

mod contents;
mod interruptions;
mod refusals;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use folio::{Error, ImportReport, Server, ServerBuilder, import_into};
use folio_cluster::test_util::MemoryEngines;
use folio_ledger::storage::{
    Change, Expected, FileOptions, METADATA_FILE, MetadataStore, RedbMetadata, RedbOptions,
};
use folio_ledger::{FactoryBuilder, LedgerFactory, LedgerOptions, ask, wait};
use tempfile::TempDir;

/// Small enough that a batch has 256 KiB of entries.
const BUFFER_BYTES: usize = 128 << 10;

fn try_import(source: &Path, engines: &MemoryEngines) -> Result<ImportReport, Error> {
    import_into(source, &engines.link().import_target(BUFFER_BYTES).unwrap(), &mut drop)
}

/// Imports `source` into a new cluster.
pub(crate) fn imported(source: &Path) -> MemoryEngines {
    let engines = MemoryEngines::new();
    try_import(source, &engines).unwrap();
    engines
}

/// Starts a broker, after the checks that a start on real engines makes.
pub(crate) fn join(builder: ServerBuilder, engines: &MemoryEngines) -> Server {
    let link = engines.link();
    link.establish().unwrap();
    builder.set("brokerLeaseSeconds", "120").unwrap().with_cluster(link.connect().unwrap()).unwrap()
}

/// Returns the builder of a factory that trims nothing, and has small files.
fn factory() -> FactoryBuilder {
    let options = LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() };
    let files = FileOptions { segment_bytes: 1 << 20, ..FileOptions::default() };
    LedgerFactory::builder().threads(1).options(options).files(files)
}

fn payload(topic: usize, repetitions: usize) -> String {
    format!("entry{topic:03}").repeat(repetitions)
}

/// Returns a store whose topics are numbered from 0, and have their [`payload`] as the only entry.
fn store(topics: usize, repetitions: usize) -> TempDir {
    let data = tempfile::tempdir().unwrap();
    append_to(data.path(), topics, repetitions);
    data
}

fn append_to(path: &Path, topics: usize, repetitions: usize) {
    let factory = factory().open(path).unwrap();
    for topic in 0..topics {
        let ledger = wait(factory.ledger(&topic.to_string())).unwrap();
        wait(ledger.append_future(payload(topic, repetitions).into())).unwrap();
    }
    wait(factory.close()).unwrap();
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// Flips a bit of the first occurrence of `text` in the first segment of `store`.
fn damage(store: &Path, text: &[u8]) {
    let segment = store.join("segment-00000000");
    let mut bytes = fs::read(&segment).unwrap();

    let offset = bytes.windows(text.len()).position(|window| window == text).unwrap();
    bytes[offset] ^= 1;
    fs::write(segment, bytes).unwrap();
}

/// Changes the metadata value `key` of `store`. A missing value starts empty.
fn edit_value(store: &Path, key: &str, edit: impl FnOnce(&mut Vec<u8>)) {
    let metadata = RedbMetadata::open(store.join(METADATA_FILE), &RedbOptions::default()).unwrap();
    let stored = wait(ask(|done| metadata.get(key, done))).unwrap();
    let mut value = stored.map_or_default(|stored| stored.value.to_vec());
    edit(&mut value);

    let change = Change { key: key.to_owned(), expected: Expected::Any, value: Some(value.into()) };
    wait(ask(|done| metadata.commit(vec![change], done))).unwrap();
}

/// Returns the size of the first `count` varints in `value`.
fn varints_size(value: &[u8], count: usize) -> usize {
    value.split_inclusive(|byte| *byte < 0x80).take(count).map(<[u8]>::len).sum()
}
