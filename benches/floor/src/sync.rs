//! A loop that appends to preallocated files and calls `fdatasync` after each write.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom, Write};
use std::num::NonZeroU32;
use std::path::Path;
use std::time::{Duration, Instant};

const FILE_BYTES: u32 = 64 << 20;
/// The alignment of direct writes.
const BLOCK_BYTES: usize = 4_096;

#[cfg(target_os = "linux")]
fn prepare(file: &File, is_direct: bool) -> io::Result<()> {
    rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, FILE_BYTES.into())?;
    if is_direct {
        rustix::fs::fcntl_setfl(file, rustix::fs::OFlags::DIRECT)?;
    }
    file.sync_data()
}

#[cfg(not(target_os = "linux"))]
fn prepare(_: &File, _: bool) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Writes and syncs `bytes` at a time for `time`, at most once per `interval` on average.
///
/// Returns the results as JSON, with times in seconds. The caller removes the files from `directory`, so that
/// freeing their blocks is not measured.
pub(crate) fn measure(
    directory: &Path,
    is_direct: bool,
    bytes: NonZeroU32,
    interval: Duration,
    time: Duration,
) -> io::Result<String> {
    let length = bytes.get() as usize;
    let buffer = vec![0x5a; length + 3 * BLOCK_BYTES];
    let aligned = &buffer[buffer.as_ptr().align_offset(BLOCK_BYTES)..];
    let syncs_per_file = (FILE_BYTES / bytes).max(1);
    let create = |number: u32| {
        let file = File::create_new(directory.join(format!("sync-{number}")))?;
        prepare(&file, is_direct).map(|()| file)
    };
    let mut file = create(0)?;
    let (mut latencies, mut syncs) = (Vec::new(), 0);
    let (cpu_before, began) = (cpu_time()?, Instant::now());
    while syncs == 0 || began.elapsed() < time {
        std::thread::sleep((interval * syncs).saturating_sub(began.elapsed()));
        let start = Instant::now();
        if is_direct {
            // Like the page cache, this writes the last block again if it was not full.
            let offset = (syncs % syncs_per_file) as usize * length;
            let head = offset % BLOCK_BYTES;
            file.seek(SeekFrom::Start((offset - head) as u64))?;
            file.write_all(&aligned[..(head + length).next_multiple_of(BLOCK_BYTES)])?;
        } else {
            file.write_all(&aligned[..length])?;
        }
        file.sync_data()?;
        latencies.push(start.elapsed());
        syncs += 1;
        if syncs.is_multiple_of(syncs_per_file) {
            file = create(syncs / syncs_per_file)?;
        }
    }
    let (seconds, cpu) =
        (began.elapsed().as_secs_f64(), cpu_time()?.saturating_sub(cpu_before).as_secs_f64());
    latencies.sort_unstable();
    let [p50, p99] = [50, 99].map(|percent| latencies[latencies.len() * percent / 100].as_secs_f64());
    Ok(format!(r#"{{"syncs": {syncs}, "seconds": {seconds}, "cpu": {cpu}, "p50": {p50}, "p99": {p99}}}"#))
}

/// Returns the CPU time that this thread had used when it last blocked.
fn cpu_time() -> io::Result<Duration> {
    let text = fs::read_to_string("/proc/thread-self/schedstat")?;
    let nanos = text.split(' ').next().unwrap_or_default().parse().map_err(io::Error::other)?;
    Ok(Duration::from_nanos(nanos))
}
