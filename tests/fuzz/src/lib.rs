//! Code that the fuzz targets share.

use std::path::PathBuf;

/// Writes a target's initial inputs to the folder that `FOLIO_FUZZ_SEEDS` names, if it is set.
///
/// # Panics
/// Panics if a file cannot be written.
pub fn write_seeds(seeds: impl IntoIterator<Item = Vec<u8>>) {
    let Some(folder) = std::env::var_os("FOLIO_FUZZ_SEEDS").map(PathBuf::from) else { return };
    for (index, seed) in seeds.into_iter().enumerate() {
        std::fs::write(folder.join(format!("seed-{index}")), seed).expect("the corpus should be writable");
    }
}
