//! Reads how much memory this process has and may use. Only Linux reports either.

use std::fs::read_to_string;
use std::path::Path;

/// Returns the resident memory of this process.
pub fn resident_bytes() -> Option<u64> {
    kibibytes_field(&read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

/// Returns the lowest limit of this process's control groups, or the machine's memory if that is less.
pub(crate) fn available_bytes() -> Option<u64> {
    available_below(Path::new("/"))
}

/// Does the work of [`available_bytes`] for a file system that is mounted at `root`.
fn available_below(root: &Path) -> Option<u64> {
    let read = |path: &str| read_to_string(root.join(path)).unwrap_or_default();
    let machine = kibibytes_field(&read("proc/meminfo"), "MemTotal:");
    let groups = read("proc/self/cgroup");
    groups.lines().filter_map(|line| group_limit(root, line)).chain(machine).min()
}

/// Returns the limit of the control group that a line of `/proc/self/cgroup` names.
fn group_limit(root: &Path, line: &str) -> Option<u64> {
    let (_, rest) = line.split_once(':')?;
    let (controllers, group) = rest.split_once(':')?;

    // Version 2 has one hierarchy, which lists no controllers.
    let (mount, file) = if controllers.is_empty() {
        ("sys/fs/cgroup", "memory.max")
    } else if controllers.split(',').any(|controller| controller == "memory") {
        ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
    } else {
        return None;
    };

    // The limits of all ancestors apply. A container may see its own group at the mount point, whatever its name.
    let limit =
        |group: &Path| read_to_string(root.join(mount).join(group).join(file)).ok()?.trim().parse().ok();
    Path::new(group.trim_start_matches('/')).ancestors().filter_map(limit).min()
}

/// Returns the bytes in the line of `text` that has the form `NAME 123 kB`.
fn kibibytes_field(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes.saturating_mul(1024))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMINFO: (&str, &str) = ("proc/meminfo", "MemTotal:        8 kB\nMemFree:  1 kB\n");

    fn available(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        available_below(root.path())
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_applies() {
        let files = [
            MEMINFO,
            ("proc/self/cgroup", "0::/pods/a:b/server\n"),
            ("sys/fs/cgroup/pods/memory.max", "5000\n"),
            ("sys/fs/cgroup/pods/a:b/memory.max", "3000\n"),
            ("sys/fs/cgroup/pods/a:b/server/memory.max", "max\n"),
            ("sys/fs/cgroup/other/memory.max", "1000\n"),
        ];
        assert_eq!(available(&files), Some(3000));
    }

    #[test]
    fn a_container_finds_its_limit_at_the_mount_point() {
        let version_2 = [MEMINFO, ("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/memory.max", "2000\n")];
        assert_eq!(available(&version_2), Some(2000));

        let version_1 = [
            MEMINFO,
            ("proc/self/cgroup", "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "4000\n"),
        ];
        assert_eq!(available(&version_1), Some(4000));
    }

    #[test]
    fn without_a_lower_limit_the_machine_decides() {
        let unlimited = [
            MEMINFO,
            ("proc/self/cgroup", "4:memory:/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        assert_eq!(available(&unlimited), Some(8192));
        assert_eq!(available(&[]), None);
    }
}
