//! A loop of small syncs that runs beside a server, to tell the pauses of the disk and the machine from the server's.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

const INTERVAL: Duration = Duration::from_millis(1);
const BLOCK: [u8; 4_096] = [0x5a; 4_096];
const FILE_BLOCKS: u64 = 256;
/// A longer wait is listed as a pause.
const PAUSE: Duration = Duration::from_millis(50);

/// Serves one request a millisecond for `time`, with one sync for all that are due.
///
/// Returns JSON with percentiles of the time from when a request was due, and the start and the length of each pause.
/// Times are in seconds, and starts are since the Unix epoch.
pub(crate) fn measure(directory: &Path, time: Duration) -> io::Result<String> {
    // Overwriting needs no allocation, so the loop does not wait for the file system on its own account.
    let mut file = File::create_new(directory.join("probe"))?;
    (0..FILE_BLOCKS).try_for_each(|_| file.write_all(&BLOCK))?;
    file.sync_all()?;

    let mut latencies = Vec::new();
    let mut pauses = Vec::new();
    let began_at = SystemTime::now().duration_since(UNIX_EPOCH).map_err(io::Error::other)?;
    let began = Instant::now();
    let mut due = Duration::ZERO;
    for block in (0..FILE_BLOCKS).cycle() {
        std::thread::sleep(due.saturating_sub(began.elapsed()));
        let start = began.elapsed();
        file.seek(SeekFrom::Start(block * BLOCK.len() as u64))?;
        file.write_all(&BLOCK)?;
        file.sync_data()?;

        let end = began.elapsed();
        if end.saturating_sub(due) > PAUSE {
            pauses.push([began_at + due, end.saturating_sub(due)].map(|time| time.as_secs_f64()));
        }
        while due <= start {
            latencies.push(end.saturating_sub(due));
            due += INTERVAL;
        }
        if end >= time {
            break;
        }
    }

    latencies.sort_unstable();
    let [p50, p99, p999] =
        [500, 990, 999].map(|share| latencies[latencies.len() * share / 1_000].as_secs_f64());
    Ok(format!(r#"{{"p50": {p50}, "p99": {p99}, "p999": {p999}, "pauses": {pauses:?}}}"#))
}
