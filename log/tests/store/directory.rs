//! Tests of the real and simulated `Directory` implementations.

use std::io::ErrorKind;

use folio_log::storage::Seed;
use folio_log::storage::layer::{Directory, Hold, Mode, Op, RealDirectory, SimDirectory, StoreFile};
use folio_test_support::TempDir;

fn check_conformance<D: Directory>(directory: &D) {
    assert_eq!(directory.open("a", Mode::Write).err().unwrap().kind(), ErrorKind::NotFound);
    let file = directory.open("a", Mode::Create).unwrap();
    file.preallocate(3_000_000).unwrap();
    assert_eq!(file.size().unwrap(), 3_000_000);
    file.write_at(2_999_990, b"0123456789").unwrap();
    file.sync().unwrap();
    directory.sync().unwrap();
    let again = directory.open("a", Mode::Read).unwrap();
    let mut ten = [7; 10];
    again.read_at(100, &mut ten).unwrap();
    assert_eq!(ten, [0; 10]);
    again.read_at(2_999_990, &mut ten).unwrap();
    assert_eq!(&ten, b"0123456789");
    assert_eq!(again.read_at(2_999_991, &mut ten).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    assert!(again.write_at(0, b"x").is_err(), "the file is read-only");
    assert_eq!(directory.list().unwrap(), ["a"]);
    assert_eq!(directory.open("a", Mode::Create).unwrap().size().unwrap(), 0);
    directory.remove("a").unwrap();
    assert_eq!(directory.remove("a").unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(directory.lock("LOCK", Hold::Shared).err().unwrap().kind(), ErrorKind::NotFound);
    let alone = directory.lock("LOCK", Hold::Alone).unwrap();
    for how in [Hold::Alone, Hold::Shared] {
        assert_eq!(directory.lock("LOCK", how).err().unwrap().kind(), ErrorKind::WouldBlock);
    }
    drop(alone);
    let shared = [(); 2].map(|()| directory.lock("LOCK", Hold::Shared).unwrap());
    assert_eq!(directory.lock("LOCK", Hold::Alone).err().unwrap().kind(), ErrorKind::WouldBlock);
    drop(shared);
    directory.lock("LOCK", Hold::Alone).unwrap();
}

#[test]
fn real_directory_conforms() {
    let temp = TempDir::new("layer");
    check_conformance(&RealDirectory::new(temp.path()));
}

#[test]
fn simulated_directory_conforms() {
    check_conformance(&SimDirectory::new());
}

#[test]
fn crash_loses_only_unsynced_changes() {
    let (mut lost, mut torn, mut names) = (0, 0, 0);
    for seed in 0..100 {
        let sim = SimDirectory::new();
        let file = sim.open("a", Mode::Create).unwrap();
        file.write_at(0, &[1; 4096]).unwrap();
        file.sync().unwrap();
        sim.sync().unwrap();
        file.write_at(1024, &[2; 2048]).unwrap();
        sim.open("b", Mode::Create).unwrap();
        let crash = sim.crash(&mut Seed::new(seed));
        (lost, torn, names) = (lost + crash.lost, torn + crash.torn, names + crash.names);
        let bytes = sim.bytes("a");
        assert!(bytes[..1024].iter().chain(&bytes[3072..]).all(|&byte| byte == 1));
        assert!(bytes[1024..3072].iter().all(|&byte| byte == 1 || byte == 2));
        assert_eq!(bytes[1024..3072].contains(&1), crash.lost > 0);
        assert!(file.sync().is_err(), "a crash invalidates open files");
    }
    assert!(lost > 50 && torn > 2 && names > 20, "{lost} {torn} {names}");
}

#[test]
fn writes_before_a_failed_sync_are_not_persisted_by_a_later_one() {
    let sim = SimDirectory::new();
    let file = sim.open("a", Mode::Create).unwrap();
    sim.sync().unwrap();
    file.write_at(0, &[1; 512]).unwrap();
    file.sync().unwrap();
    file.write_at(0, &[2; 512]).unwrap();
    sim.fail(Op::Sync, 0, ErrorKind::Other);
    assert!(file.sync().is_err());
    file.sync().unwrap();
    sim.crash(&mut Seed::new(1));
    assert_eq!(sim.bytes("a"), [1; 512]);
}

#[test]
fn full_disk_accepts_writes_to_preallocated_space() {
    let sim = SimDirectory::new();
    let file = sim.open("a", Mode::Create).unwrap();
    file.preallocate(1000).unwrap();
    sim.set_room(Some(1000));
    file.write_at(0, &[1; 1000]).unwrap();
    assert_eq!(file.write_at(900, &[1; 101]).unwrap_err().kind(), ErrorKind::StorageFull);
    let other = sim.open("b", Mode::Create).unwrap();
    assert_eq!(other.preallocate(1).unwrap_err().kind(), ErrorKind::StorageFull);
    sim.remove("a").unwrap();
    other.preallocate(1000).unwrap();
}

#[test]
fn open_files_are_counted_and_limited() {
    let sim = SimDirectory::new();
    sim.set_open_files(Some(2));
    let files = ["a", "b"].map(|name| sim.open(name, Mode::Create).unwrap());
    // `ERROR_TOO_MANY_OPEN_FILES` or `EMFILE`, which the standard library has no name for.
    let too_many_files = if cfg!(windows) { 4 } else { 24 };
    assert_eq!(sim.open("a", Mode::Read).err().unwrap().raw_os_error(), Some(too_many_files));
    assert_eq!((sim.open_files(), sim.most_open_files()), (2, 2));
    drop(files);
    assert_eq!((sim.open_files(), sim.most_open_files(), sim.most_open_files()), (0, 2, 0));
    let file = sim.open("a", Mode::Write).unwrap();
    sim.kill();
    assert_eq!(sim.open_files(), 0, "a kill closes all files");
    drop(file);
    assert_eq!(sim.open_files(), 0);
}

/// Returns `true` unless the volume is nearly full.
#[cfg(target_os = "linux")]
fn shrinks_in_steps(directory: &TempDir) -> bool {
    let volume = rustix::fs::statvfs(directory.path()).unwrap();
    volume.f_bavail * volume.f_frsize >= 1 << 30
}

#[cfg(all(unix, not(target_os = "linux")))]
fn shrinks_in_steps(_directory: &TempDir) -> bool {
    false
}

#[cfg(unix)]
#[test]
fn a_gradual_removal_leaves_the_targets_of_links_whole() {
    const BYTES: u64 = 5 << 20;

    let temp = TempDir::new("gradual");
    let path = |name| temp.path().join(name);
    let directory = RealDirectory::new(temp.path());
    let files = ["alone", "linked", "target"].map(|name| {
        let file = directory.open(name, Mode::Create).unwrap();
        file.preallocate(BYTES).unwrap();
        file
    });
    std::fs::hard_link(path("linked"), path("backup")).unwrap();
    std::os::unix::fs::symlink(path("target"), path("symbolic")).unwrap();

    for name in ["alone", "linked", "symbolic"] {
        directory.remove_gradually(name).unwrap();
        assert!(path(name).symlink_metadata().is_err(), "{name} remains");
    }
    let shrunk = if shrinks_in_steps(&temp) { 2 << 20 } else { BYTES };
    assert_eq!(files.map(|file| file.size().unwrap()), [shrunk, BYTES, BYTES]);
    assert_eq!(directory.remove_gradually("alone").unwrap_err().kind(), ErrorKind::NotFound);
}

/// If no thread can see a shortened file under its name, a kill cannot leave one either.
#[test]
fn a_file_is_whole_for_as_long_as_its_gradual_removal_leaves_it_a_name() {
    const BYTES: u64 = 9 << 20;

    let temp = TempDir::new("gradual-observed");
    let directory = RealDirectory::new(temp.path());
    let file = directory.open("segment", Mode::Create).unwrap();
    file.preallocate(BYTES).unwrap();

    std::thread::scope(|scope| {
        let removal = scope.spawn(|| directory.remove_gradually("segment").unwrap());
        while !removal.is_finished() {
            // The size comes first, because a name that exists afterwards existed then too.
            let size = file.size().unwrap();
            assert!(size == BYTES || !temp.path().join("segment").exists(), "{size} bytes have a name");
        }

        // ThreadSanitizer sees a join, but not the wait at the end of a scope.
        removal.join().unwrap();
    });
}
