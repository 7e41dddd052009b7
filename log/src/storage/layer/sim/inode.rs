//! The cached and durable contents of a simulated file.

use std::collections::BTreeMap;

use super::Crash;
use crate::storage::Seed;

/// The unit that the simulated disk writes atomically, except for occasional torn writes.
const SECTOR_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct Inode {
    /// The contents that reads return, including unsynced writes.
    pub(super) cached: Vec<u8>,
    pub(super) durable: Vec<u8>,
    /// The offset and data of each write since the last sync.
    pub(super) unsynced_writes: Vec<(usize, Vec<u8>)>,
}

impl Inode {
    pub(super) fn write(contents: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
        if contents.len() < offset {
            contents.resize(offset, 0);
        }
        let (overwritten, appended) = bytes.split_at(bytes.len().min(contents.len() - offset));
        contents[offset..offset + overwritten.len()].copy_from_slice(overwritten);
        contents.extend_from_slice(appended);
    }

    /// Sets the length of the file durably.
    pub(super) fn truncate(&mut self, length: usize) {
        if length > self.cached.len() {
            self.durable.resize(length, 0);
        }
        self.durable.truncate(length);
        self.cached.resize(length, 0);
        self.unsynced_writes.retain_mut(|(offset, bytes)| {
            bytes.truncate(length.saturating_sub(*offset));
            !bytes.is_empty()
        });
    }

    pub(super) fn sync(&mut self) {
        for (offset, bytes) in self.unsynced_writes.drain(..) {
            Self::write(&mut self.durable, offset, &bytes);
        }
    }

    pub(super) fn crash(&mut self, seed: &mut Seed, crash: &mut Crash) {
        let mut sectors = BTreeMap::<usize, Vec<(usize, Vec<u8>)>>::new();
        for (offset, bytes) in self.unsynced_writes.drain(..) {
            let mut start = 0;
            while start < bytes.len() {
                let sector = (offset + start) / SECTOR_BYTES;
                let end = ((sector + 1) * SECTOR_BYTES - offset).min(bytes.len());
                sectors.entry(sector).or_default().push((offset + start, bytes[start..end].to_vec()));
                start = end;
            }
        }
        // Scenario 0 loses all unsynced writes, 1 keeps them all, and the others decide per sector.
        let scenario = seed.below(5);
        for writes in sectors.into_values() {
            let surviving = match scenario {
                0 => 0,
                1 => writes.len() as u64,
                _ => seed.below(writes.len() as u64 + 1),
            };
            let mut remaining = surviving;
            for (offset, bytes) in writes {
                if remaining == 0 {
                    crash.lost += 1;
                    if scenario > 1 && seed.happens(100) {
                        crash.torn += 1;
                        let torn_len = usize::try_from(seed.below(bytes.len() as u64)).unwrap_or(0);
                        Self::write(&mut self.durable, offset, &bytes[..torn_len]);
                    }
                    break;
                }
                remaining -= 1;
                Self::write(&mut self.durable, offset, &bytes);
            }
        }
        self.cached.clone_from(&self.durable);
    }
}
