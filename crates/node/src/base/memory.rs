//! The memory available to this process, which is that of the machine or a lower cgroup limit.

use std::path::{Path, PathBuf};

/// Returns the minimum of the machine's memory and the limits of all enclosing cgroups, or `None`
/// if none of them can be read.
pub(crate) fn available_bytes() -> Option<u64> {
    lowest_limit(Path::new("/"))
}

/// Returns the socket buffers that are charged to a memory limit of this process. Only cgroup v2
/// charges them; otherwise, and without a limit, the result is 0.
pub(crate) fn socket_buffer_bytes() -> u64 {
    socket_buffers(Path::new("/")).unwrap_or(0)
}

/// Reads the kernel's files below `root`, which tests replace.
fn lowest_limit(root: &Path) -> Option<u64> {
    let limits = cgroup_limits(root).into_iter().map(|(_, limit)| limit);
    limits.chain(machine(root)).min()
}

/// Returns the machine's memory in bytes, from a line such as `MemTotal:  16384 kB`.
fn machine(root: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1_024)
}

/// Returns `sock` of `memory.stat` for the innermost cgroup that has a limit.
fn socket_buffers(root: &Path) -> Option<u64> {
    let (group, _) = cgroup_limits(root).into_iter().next()?;
    let stat = std::fs::read_to_string(group.join("memory.stat")).ok()?;
    let bytes = stat.lines().find_map(|line| line.strip_prefix("sock "))?;
    bytes.parse().ok()
}

/// Returns the limits of this process's cgroup and its ancestors, innermost first, for cgroup v1 and
/// v2. Missing paths are skipped, because a container may see its cgroup under another path.
fn cgroup_limits(root: &Path) -> Vec<(PathBuf, u64)> {
    let mut limits = Vec::new();
    let groups = std::fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (parts.next(), parts.next()) else {
            continue;
        };
        let (base, files): (_, &[_]) = match controllers {
            // Above `memory.high`, the kernel throttles the process until it misses heartbeats.
            "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        for ancestor in Path::new(group.trim_start_matches('/')).ancestors() {
            let directory = root.join(base).join(ancestor);
            // "max" means no limit, and does not parse as a number.
            let limit = |file: &&str| {
                let text = std::fs::read_to_string(directory.join(file)).ok()?;
                text.trim().parse::<u64>().ok()
            };
            let lowest = files.iter().filter_map(limit).min();
            limits.extend(lowest.map(|lowest| (directory, lowest)));
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        root
    }

    const MEMINFO: (&str, &str) = ("proc/meminfo", "MemTotal:  1000 kB\nMemFree: 5 kB\n");

    #[test]
    fn without_cgroups_the_limit_is_the_machine_memory() {
        assert_eq!(lowest_limit(tree(&[MEMINFO]).path()), Some(1_024_000));
        assert_eq!(lowest_limit(tree(&[]).path()), None);
        assert!(available_bytes().unwrap() > 1 << 20);
    }

    #[test]
    fn the_lowest_enclosing_cgroup_limit_applies() {
        let own = ("sys/fs/cgroup/a/b/memory.max", "max\n");
        let parent = ("sys/fs/cgroup/a/memory.max", "4096\n");
        let elsewhere = ("sys/fs/cgroup/c/memory.max", "1\n");
        let group = ("proc/self/cgroup", "0::/a/b\n");
        let files = [MEMINFO, own, parent, elsewhere, group];
        assert_eq!(lowest_limit(tree(&files).path()), Some(4_096));
        let seen_from_inside = ("sys/fs/cgroup/memory.max", "8192\n");
        let files = [MEMINFO, seen_from_inside, ("proc/self/cgroup", "0::/\n")];
        assert_eq!(lowest_limit(tree(&files).path()), Some(8_192));
    }

    #[test]
    fn memory_high_is_a_limit_and_socket_buffers_count_toward_it() {
        let group = ("proc/self/cgroup", "0::/pod/broker\n");
        let stat = (
            "sys/fs/cgroup/pod/memory.stat",
            "anon 52428800\nfile 4096\nkernel 8192\npercpu 0\nsock 292552704\nvmalloc 0\n",
        );
        let max = ("sys/fs/cgroup/pod/memory.max", "8192\n");
        let high = ("sys/fs/cgroup/pod/memory.high", "4096\n");
        let limited = tree(&[MEMINFO, group, stat, max, high]);
        assert_eq!(lowest_limit(limited.path()), Some(4_096));
        assert_eq!(socket_buffers(limited.path()), Some(292_552_704));
        let unlimited = tree(&[MEMINFO, group, stat, (max.0, "max\n"), (high.0, "max\n")]);
        assert_eq!(socket_buffers(unlimited.path()), None);
    }

    #[test]
    fn cgroup_v1_is_supported() {
        let limit = ("sys/fs/cgroup/memory/x/memory.limit_in_bytes", "2048\n");
        let groups = ("proc/self/cgroup", "5:cpu,cpuacct:/y\n4:memory:/x\n");
        assert_eq!(
            lowest_limit(tree(&[MEMINFO, limit, groups]).path()),
            Some(2_048)
        );
        let none = (
            "sys/fs/cgroup/memory/x/memory.limit_in_bytes",
            "9223372036854771712\n",
        );
        assert_eq!(
            lowest_limit(tree(&[MEMINFO, none, groups]).path()),
            Some(1_024_000)
        );
    }
}
