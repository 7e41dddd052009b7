//! An object store in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use folio_sync::Mutex;

use crate::objects::{ObjectError, ObjectFuture, Objects};

#[derive(Default)]
pub(crate) struct MemoryObjects {
    objects: Mutex<BTreeMap<String, Bytes>>,
    /// A copy that receives every write, but no deletion.
    replica: Mutex<Option<BTreeMap<String, Bytes>>>,
}

impl MemoryObjects {
    pub(crate) fn with_contents(contents: BTreeMap<String, Bytes>) -> Self {
        Self { objects: Mutex::new(contents), replica: Mutex::default() }
    }

    pub(crate) fn contents(&self) -> BTreeMap<String, Bytes> {
        self.objects.lock().clone()
    }

    /// Changes the first occurrence of `text` in each object. Returns the previous contents of those objects.
    #[cfg(test)]
    pub(crate) fn damage(&self, text: &[u8]) -> BTreeMap<String, Bytes> {
        let mut intact = BTreeMap::new();
        for (name, contents) in &mut *self.objects.lock() {
            if let Some(offset) = contents.windows(text.len()).position(|found| found == text) {
                let mut damaged = contents.to_vec();
                damaged[offset] ^= 1;
                intact.insert(name.clone(), std::mem::replace(contents, damaged.into()));
            }
        }
        intact
    }

    #[cfg(test)]
    pub(crate) fn start_replica(&self) {
        *self.replica.lock() = Some(self.contents());
    }

    /// Replaces the contents with those of the replica.
    #[cfg(test)]
    pub(crate) fn switch_to_replica(&self) {
        let replica = self.replica.lock().take().expect("the replica should have been started");
        *self.objects.lock() = replica;
    }
}

impl Objects for MemoryObjects {
    fn put(&self, name: &str, contents: Bytes) -> ObjectFuture<'_, ()> {
        let name = name.to_owned();
        Box::pin(async move {
            if let Some(replica) = &mut *self.replica.lock() {
                replica.insert(name.clone(), contents.clone());
            }
            self.objects.lock().insert(name, contents);
            Ok(())
        })
    }

    fn get(&self, name: &str, range: Range<u64>) -> ObjectFuture<'_, Bytes> {
        let name = name.to_owned();
        Box::pin(async move {
            let object = self.objects.lock().get(&name).cloned().ok_or(ObjectError::NotFound)?;
            let [start, end] = [range.start, range.end]
                .map(|offset| usize::try_from(offset).unwrap_or(usize::MAX).min(object.len()));
            if start >= end {
                return Err(ObjectError::Failed("the range is not satisfiable".to_owned()));
            }
            Ok(object.slice(start..end))
        })
    }

    fn exists(&self, name: &str) -> ObjectFuture<'_, bool> {
        let name = name.to_owned();
        Box::pin(async move { Ok(self.objects.lock().contains_key(&name)) })
    }

    fn delete(&self, names: Vec<String>) -> ObjectFuture<'_, ()> {
        Box::pin(async move {
            let mut objects = self.objects.lock();
            for name in names {
                objects.remove(&name);
            }
            Ok(())
        })
    }

    fn list(&self, folder: &str) -> ObjectFuture<'_, Vec<String>> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        Box::pin(async move {
            let objects = self.objects.lock();
            let below = objects.keys().filter_map(|name| name.strip_prefix(&prefix)?.split('/').next());
            Ok(below.map(str::to_owned).collect::<BTreeSet<_>>().into_iter().collect())
        })
    }
}
