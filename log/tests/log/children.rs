//! A child process that has inherited this process's files, and a child thread without privileges.

use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::thread;

/// Runs `body` while a child process is paused between `fork` and `exec`, and so shares every open file.
pub(crate) fn with_forked_child<T>(body: impl FnOnce() -> T) -> T {
    let (mut forked_reader, mut forked_writer) = io::pipe().unwrap();
    let (mut resume_reader, mut resume_writer) = io::pipe().unwrap();
    let pause = move || forked_writer.write_all(&[0]).and_then(|()| resume_reader.read_exact(&mut [0]));

    let mut command = Command::new("true");
    // SAFETY: `pause` only calls `write` and `read`, which are async-signal-safe, and does not allocate.
    unsafe { command.pre_exec(pause) };
    let spawner = thread::spawn(move || command.status());
    forked_reader.read_exact(&mut [0]).unwrap();

    // The child has both ends of the pipe, so it would wait forever after a panic.
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(body));
    resume_writer.write_all(&[0]).unwrap();
    assert!(spawner.join().unwrap().unwrap().success());
    result.unwrap_or_else(|payload| std::panic::resume_unwind(payload))
}

/// Calls `body` with a directory in which files can be created, but which cannot be read.
///
/// Permissions do not restrict root, so `body` runs on a thread that has given up its capabilities.
#[cfg(target_os = "linux")]
pub(crate) fn with_unreadable_directory(body: impl FnOnce(&std::path::Path) + Send) {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

    let directory = folio_test_support::TempDir::new("unreadable");
    let path = directory.path();
    fs::set_permissions(path, Permissions::from_mode(0o300)).unwrap();

    let unprivileged = || {
        let none = CapabilitySet::empty();
        set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })
            .unwrap();
        body(path);
    };
    let result = thread::scope(|scope| scope.spawn(unprivileged).join());

    fs::set_permissions(path, Permissions::from_mode(0o700)).unwrap();
    result.unwrap_or_else(|payload| std::panic::resume_unwind(payload));
}
