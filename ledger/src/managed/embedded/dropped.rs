//! Lets an open of a directory wait for the closes that dropped handles have started in this process.
//!
//! Nobody can await such a close, and the directory stays locked until it ends.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use folio_sync::{Mutex, thread};

use crate::storage::OpenError;

/// The number of such closes in progress, by the canonical path of their directory.
static CLOSES: LazyLock<Mutex<HashMap<PathBuf, usize>>> = LazyLock::new(Mutex::default);

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Limits the wait to about a minute, because a factory that stays open can keep starting closes.
const MAX_POLLS: u32 = 12_000;

/// Counts the close of a dropped handle for as long as it exists.
pub(in crate::managed) struct DroppedHandle(PathBuf);

impl DroppedHandle {
    pub(super) fn new(directory: &Path) -> Self {
        *CLOSES.lock().entry(directory.to_owned()).or_default() += 1;
        Self(directory.to_owned())
    }
}

impl Drop for DroppedHandle {
    fn drop(&mut self) {
        let mut closes = CLOSES.lock();
        match closes.get_mut(&self.0) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(closes.remove(&self.0)),
        }
    }
}

/// Calls `open`, and once more if `path` was locked while dropped handles were closing in it.
pub(super) fn open_after_closes<T>(
    path: &Path,
    open: impl Fn() -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    let Ok(directory) = path.canonicalize() else { return open() };
    let has_waited = wait_for_closes(&directory);

    match open() {
        // Another thread may have dropped the handles meanwhile.
        Err(OpenError::Locked { .. }) if wait_for_closes(&directory) || has_waited => open(),
        opened => opened,
    }
}

/// Blocks while a dropped handle is closing in `directory`. Returns `true` if there was one.
fn wait_for_closes(directory: &Path) -> bool {
    let mut polls = 0;
    while polls < MAX_POLLS && CLOSES.lock().contains_key(directory) {
        thread::sleep(POLL_INTERVAL);
        polls += 1;
    }
    polls > 0
}
