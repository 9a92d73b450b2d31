//! Reads the CPU time and memory of a node from `/proc`, on any thread.

use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

/// The unit of the times in `/proc/PID/stat` (`USER_HZ`).
const TICK: Duration = Duration::from_millis(10);

/// A node's process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) process_id: u32,
}

impl Usage {
    /// The CPU time of all threads, which stays readable until the parent has waited for the exit.
    pub(crate) fn cpu(self) -> Option<Duration> {
        let stat = self.read("stat")?;
        let (_, fields) = stat.rsplit_once(')')?;
        let user_and_system = fields.split_whitespace().skip(11).take(2);
        let ticks = user_and_system.map(|field| field.parse::<u32>().expect("a number of ticks"));
        Some(TICK * ticks.sum())
    }

    /// The peak resident memory; `None` once the process has exited.
    pub(crate) fn peak_memory_bytes(self) -> Option<f64> {
        let status = self.read("status")?;
        let line = status.lines().find_map(|it| it.strip_prefix("VmHWM:"))?;
        let kibibytes: f64 = line.split_whitespace().next()?.parse().ok()?;
        Some(kibibytes * 1_024.0)
    }

    /// Makes allocations fail beyond this much writable memory.
    pub(crate) fn limit_memory(self, bytes: u64) {
        let id = Pid::from_raw(self.process_id.cast_signed()).expect("a process ID is positive");
        let limit = Rlimit {
            current: Some(bytes),
            maximum: Some(bytes),
        };
        prlimit(Some(id), Resource::Data, limit).expect("a parent may lower its child's limit");
    }

    fn read(self, file: &str) -> Option<String> {
        std::fs::read_to_string(format!("/proc/{}/{file}", self.process_id)).ok()
    }
}
