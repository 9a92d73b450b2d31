//! One memory cgroup per node, without swap, below the cgroup of this process.
//!
//! With cgroup v2, a cgroup that contains processes cannot limit its children, except at the root.
//! `HOLDFAST_TEST_CGROUP` then names an empty, writable cgroup whose `cgroup.subtree_control` has
//! `memory`.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use testkit::{ClusterOptions, report};

const PREFIX: &str = "holdfast-test-";

/// The cgroups, which are removed when this value is dropped.
pub(super) struct MemoryGroups {
    groups: Vec<PathBuf>,
    directory: TempDir,
}

impl MemoryGroups {
    /// Creates a cgroup for each node of `options`. An error means that this machine cannot.
    pub(super) fn create(options: &ClusterOptions, limit_bytes: u64) -> io::Result<Self> {
        let mut created = Self {
            groups: Vec::new(),
            directory: tempfile::tempdir()?,
        };
        if rustix::fs::statfs(created.directory.path())?.f_type == 0x0102_1994 {
            return Err(io::Error::other(
                "TMPDIR is a tmpfs, whose files count as memory",
            ));
        }
        let parent = parent()?;
        remove_abandoned(&parent);
        let stem = parent.join(format!("{PREFIX}{}", std::process::id()));
        let stem = stem.display();
        for id in 1..=options.nodes {
            let group = PathBuf::from(format!("{stem}-node-{id}"));
            fs::create_dir(&group).map_err(in_file(&group))?;
            created.groups.push(group.clone());
            limit(&group, limit_bytes)?;
            check_joinable(&group)?;
        }
        // A node's arguments are `run --config DIRECTORY/node-ID.toml`.
        let script = format!(
            "#!/bin/sh\necho $$ > '{stem}'-\"$(basename \"$3\" .toml)\"/cgroup.procs && exec '{}' \"$@\"\n",
            options.binary.display()
        );
        fs::write(created.launcher(), script)?;
        fs::set_permissions(created.launcher(), fs::Permissions::from_mode(0o755))?;
        Ok(created)
    }

    /// A script that joins a node's cgroup and then becomes the broker, so that the limit applies
    /// from the start.
    pub(super) fn launcher(&self) -> PathBuf {
        self.directory.path().join("holdfast")
    }

    /// Lowers the limit of every cgroup, as resizing a pod does.
    pub(super) fn shrink(&self, limit_bytes: u64) {
        for group in &self.groups {
            limit(group, limit_bytes).unwrap();
        }
    }

    /// The processes that the kernel has killed in all cgroups.
    pub(super) fn oom_kills(&self) -> u64 {
        let kills = self.groups.iter().map(|group| oom_kills(group));
        kills
            .sum::<Option<u64>>()
            .expect("the kernel counts OOM kills")
    }
}

impl Drop for MemoryGroups {
    fn drop(&mut self) {
        for group in &self.groups {
            // The test sees such a kill only as a closed connection.
            if let Some(kills @ 1..) = oom_kills(group) {
                report(&format!("{kills} OOM kills in {}", group.display()));
            }
            if let Err(error) = fs::remove_dir(group) {
                report(&format!("cannot remove {}: {error}", group.display()));
            }
        }
    }
}

/// The directory of the cgroup in which the nodes' cgroups are created.
fn parent() -> io::Result<PathBuf> {
    if let Some(path) = std::env::var_os("HOLDFAST_TEST_CGROUP") {
        return Ok(path.into());
    }
    let own = fs::read_to_string("/proc/self/cgroup")?;
    let path_of = |controller: &str| {
        own.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let mut controllers = controllers.split(',');
            controllers.any(|name| name == controller).then_some(path)
        })
    };
    let v1 = path_of("memory").map(|path| format!("/sys/fs/cgroup/memory{path}"));
    let found = v1.or_else(|| path_of("").map(|path| format!("/sys/fs/cgroup{path}")));
    found
        .map(PathBuf::from)
        .ok_or_else(|| io::Error::other("this process has no memory cgroup"))
}

/// Removes the cgroups of test processes that were killed.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let owner = name
            .to_str()
            .and_then(|name| name.strip_prefix(PREFIX)?.split_once("-node-"));
        if owner.is_some_and(|(pid, _)| !Path::new("/proc").join(pid).exists()) {
            // The kernel keeps a cgroup that still has a process.
            drop(fs::remove_dir(entry.path()));
        }
    }
}

fn limit(group: &Path, bytes: u64) -> io::Result<()> {
    let set = |file: &str, value: u64| {
        let path = group.join(file);
        let file = fs::File::options().write(true).open(&path);
        let written = file.and_then(|mut file| file.write_all(value.to_string().as_bytes()));
        written.map_err(in_file(&path))
    };
    let swap = if group.join("cgroup.controllers").exists() {
        set("memory.max", bytes)?;
        set("memory.swap.max", 0)
    } else {
        set("memory.limit_in_bytes", bytes)?;
        set("memory.memsw.limit_in_bytes", bytes).or_else(|_| set("memory.swappiness", 0))
    };
    // Below its header, /proc/swaps has one line per swap area.
    let has_swap = fs::read_to_string("/proc/swaps").is_ok_and(|text| text.lines().count() > 1);
    if has_swap { swap } else { Ok(()) }
}

/// Moving a process needs further permissions than creating a cgroup does.
fn check_joinable(group: &Path) -> io::Result<()> {
    let procs = group.join("cgroup.procs");
    let mut shell = Command::new("sh");
    let output = shell
        .args(["-c", "echo $$ > \"$0\""])
        .arg(&procs)
        .output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "cannot write to {}",
        procs.display()
    )))
}

fn oom_kills(group: &Path) -> Option<u64> {
    let files = ["memory.events", "memory.oom_control"];
    let text = files
        .iter()
        .find_map(|file| fs::read_to_string(group.join(file)).ok())?;
    text.lines()
        .find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

fn in_file(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
