//! File operations that differ between operating systems.

use std::fs::File;
use std::io;
use std::path::Path;

/// Error codes for "too many open files": `ERROR_TOO_MANY_OPEN_FILES`, or `EMFILE` and `ENFILE`.
pub(super) const TOO_MANY_FILES: &[i32] = if cfg!(windows) { &[4] } else { &[24, 23] };

#[cfg(unix)]
pub fn read_exact_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::read_exact_at(file, buffer, offset)
}

#[cfg(unix)]
pub fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    std::os::unix::fs::FileExt::write_all_at(file, bytes, offset)
}

#[cfg(target_os = "linux")]
pub(super) fn write_all_vectored_at(
    file: &File,
    mut slices: &mut [io::IoSlice<'_>],
    mut offset: u64,
) -> io::Result<()> {
    // Skips empty slices, for which a write of 0 bytes would be no error.
    io::IoSlice::advance_slices(&mut slices, 0);

    while !slices.is_empty() {
        let count = rustix::io::retry_on_intr(|| rustix::io::pwritev(file, slices, offset))?;
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        io::IoSlice::advance_slices(&mut slices, count);
        offset += count as u64;
    }
    Ok(())
}

/// Makes the writes through `file` direct.
///
/// Other handles read the same file through the page cache, possibly during a write. ext4 and XFS then drop the stale
/// pages when the write completes. Other file systems need not, so they count as unsupported.
#[cfg(target_os = "linux")]
pub(super) fn bypass_cache(file: &File) -> io::Result<()> {
    use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl, fstatfs};

    const EXT4: i128 = 0xef53;
    const XFS: i128 = 0x5846_5342;

    // The type of this field depends on the target.
    if ![EXT4, XFS].contains(&fstatfs(file)?.f_type.into()) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    Ok(fcntl_setfl(file, fcntl_getfl(file)? | OFlags::DIRECT)?)
}

#[cfg(windows)]
pub fn read_exact_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    transfer_all(buffer.len(), io::ErrorKind::UnexpectedEof, |done| {
        std::os::windows::fs::FileExt::seek_read(file, &mut buffer[done..], offset + done as u64)
    })
}

#[cfg(windows)]
pub fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    transfer_all(bytes.len(), io::ErrorKind::WriteZero, |done| {
        std::os::windows::fs::FileExt::seek_write(file, &bytes[done..], offset + done as u64)
    })
}

/// Repeats a partial read or write until `length` bytes are transferred.
///
/// Fails with `stalled` if a call makes no progress.
#[cfg(windows)]
fn transfer_all(
    length: usize,
    stalled: io::ErrorKind,
    mut transfer: impl FnMut(usize) -> io::Result<usize>,
) -> io::Result<()> {
    let mut done = 0;
    while done < length {
        match transfer(done) {
            Ok(0) => return Err(stalled.into()),
            Ok(count) => done += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Like [`File::sync_all`], but also works on the network file systems of macOS.
///
/// # Errors
/// Fails if the data may not have reached the disk.
pub fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all().or_else(|error| fsync_if_unsupported(file, error))
}

/// Like [`File::sync_data`], but also works on the network file systems of macOS.
pub fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data().or_else(|error| fsync_if_unsupported(file, error))
}

/// Calls `fsync` if `error` says that the file system lacks `F_FULLFSYNC`, which the standard library uses on macOS.
///
/// Returns any other error, because a second sync can succeed although the first has lost data.
#[cfg(any(target_vendor = "apple", all(test, target_os = "linux")))]
fn fsync_if_unsupported(file: &File, error: io::Error) -> io::Result<()> {
    use rustix::io::{Errno, retry_on_intr};

    const UNSUPPORTED: [Errno; 4] = [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY, Errno::INVAL];

    if Errno::from_io_error(&error).is_some_and(|errno| UNSUPPORTED.contains(&errno)) {
        return Ok(retry_on_intr(|| rustix::fs::fsync(file))?);
    }
    Err(error)
}

#[cfg(not(any(target_vendor = "apple", all(test, target_os = "linux"))))]
fn fsync_if_unsupported(_file: &File, error: io::Error) -> io::Result<()> {
    Err(error)
}

/// How much of a removed file is freed at once.
#[cfg(target_os = "linux")]
pub(super) const SHRINK_STEP_BYTES: u64 = 2 << 20;

/// Frees the blocks of `file` in steps, and pauses for as long as each took.
///
/// Does nothing if the file still has a name, or if its space may be needed soon.
///
/// A file system that discards freed blocks occupies the disk meanwhile, and syncs queue behind that.
#[cfg(target_os = "linux")]
pub(super) fn shrink_unlinked(file: &File) -> io::Result<()> {
    use std::os::unix::fs::MetadataExt;
    use std::time::Duration;

    use folio_sync::time::{Clock, SystemClock};

    const MAX_PAUSE: Duration = Duration::from_millis(5);
    const MIN_FREE_BYTES: u64 = 1 << 30;

    // A backup may be a hard link.
    let metadata = file.metadata()?;
    let volume = rustix::fs::fstatvfs(file)?;
    if metadata.nlink() > 0 || volume.f_bavail.saturating_mul(volume.f_frsize) < MIN_FREE_BYTES {
        return Ok(());
    }

    let clock = SystemClock::new();
    for step in (1..metadata.len().div_ceil(SHRINK_STEP_BYTES)).rev() {
        let start = clock.now();
        file.set_len(step * SHRINK_STEP_BYTES)?;
        folio_sync::thread::sleep(clock.now().since(start).min(MAX_PAUSE));
    }
    Ok(())
}

/// Extends `file` to `bytes` of allocated zeros. Returns `false` if the file system does not support that.
#[cfg(target_os = "linux")]
pub(super) fn allocate(file: &File, bytes: u64) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt;

    use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
    use rustix::io::{Errno, retry_on_intr};

    // XFS needs free space for the whole range, even for its allocated blocks, so those are left out.
    let metadata = file.metadata()?;
    let start = if metadata.blocks() * 512 >= metadata.len() { metadata.len() } else { 0 };
    if start >= bytes {
        return Ok(true);
    }

    // A failing `fallocate` first takes all the remaining space, which would fail other writers. Some file
    // systems report no sizes at all.
    if let Ok(volume) = fstatvfs(file)
        && volume.f_blocks > 0
        && let blocks = if rustix::process::geteuid().is_root() { volume.f_bfree } else { volume.f_bavail }
        && blocks.saturating_mul(volume.f_frsize) < bytes.saturating_sub(metadata.len())
    {
        return Err(Errno::NOSPC.into());
    }
    match retry_on_intr(|| fallocate(file, FallocateFlags::empty(), start, bytes - start)) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Allocates the first `bytes` of `file`, even past its end, without changing its length or contents.
#[cfg(target_os = "linux")]
pub fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};
    use rustix::io::{Errno, retry_on_intr};

    const CHUNK_BYTES: u64 = 1 << 20;

    let allocate =
        |start, length| retry_on_intr(|| fallocate(file, FallocateFlags::KEEP_SIZE, start, length));
    match allocate(0, bytes) {
        Err(Errno::NOSPC) => {}
        result => return Ok(result?),
    }

    // XFS needs free space for the whole range, even for its allocated blocks, so small ranges may still succeed.
    for start in (0..bytes.div_ceil(CHUNK_BYTES)).map(|chunk| chunk * CHUNK_BYTES) {
        allocate(start, CHUNK_BYTES.min(bytes - start))?;
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
pub fn reserve(_file: &File, _bytes: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(target_os = "linux")]
pub(super) fn advise(file: &File, range: std::ops::Range<u64>, advice: rustix::fs::Advice) {
    // Without a length, the advice would apply to the rest of the file.
    if let length @ Some(_) = std::num::NonZeroU64::new(range.end.saturating_sub(range.start)) {
        let _only_a_hint = rustix::fs::fadvise(file, range.start, length, advice);
    }
}

#[cfg(target_os = "linux")]
pub(super) fn advise_single_pass(file: &File) {
    use rustix::fs::{Advice, fadvise};

    for advice in [Advice::Random, Advice::NoReuse] {
        let _only_a_hint = fadvise(file, 0, None, advice);
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn advise_single_pass(_file: &File) {}

/// Returns the free space of the file system of `path`, or `None` if it is unknown.
#[cfg(target_os = "linux")]
pub fn available_bytes(path: &Path) -> Option<u64> {
    let volume = rustix::fs::statvfs(path).ok().filter(|volume| volume.f_blocks > 0)?;
    Some(volume.f_bavail.saturating_mul(volume.f_frsize))
}

#[cfg(not(target_os = "linux"))]
pub fn available_bytes(_path: &Path) -> Option<u64> {
    None
}

/// Exchanges the names of two directories atomically. Returns `false` if the system does not support that.
#[cfg(target_os = "linux")]
pub fn exchange(first: &Path, second: &Path) -> io::Result<bool> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    use rustix::io::Errno;

    match renameat_with(CWD, first, CWD, second, RenameFlags::EXCHANGE) {
        Ok(()) => Ok(true),
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "the function can fail on Linux")]
pub fn exchange(_first: &Path, _second: &Path) -> io::Result<bool> {
    Ok(false)
}

#[cfg(all(test, any(target_vendor = "apple", target_os = "linux")))]
mod tests {
    use folio_test_support::TempDir;
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_an_unsupported_sync_is_repeated() {
        let folder = TempDir::new("sync");
        let file = File::create(folder.path().join("file")).unwrap();

        let succeeds = |errno: Errno| fsync_if_unsupported(&file, errno.into()).is_ok();
        assert_eq!([Errno::NOTSUP, Errno::IO, Errno::NOSPC].map(succeeds), [true, false, false]);
    }
}
