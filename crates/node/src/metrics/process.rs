//! The standard `process_*` metrics of Prometheus client libraries. They are read at each scrape
//! and rendered here, because the recorder's counters cannot hold fractional CPU seconds.

use std::fmt::Write as _;
use std::sync::OnceLock;
use std::time::SystemTime;

use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Renders the process metrics, omitting any that cannot be read.
pub(super) fn render() -> String {
    let mut text = String::new();
    let mut add = |name: &str, metric_type: &str, help: &str, value: Option<f64>| {
        if let Some(value) = value {
            // Writing to a String cannot fail.
            writeln!(
                text,
                "# HELP {name} {help}\n# TYPE {name} {metric_type}\n{name} {value}\n"
            )
            .ok();
        }
    };
    add(
        "process_cpu_seconds_total",
        "counter",
        "Total user and system CPU time, in seconds.",
        cpu_seconds(),
    );
    add(
        "process_resident_memory_bytes",
        "gauge",
        "Resident memory size, in bytes.",
        status_bytes("VmRSS:"),
    );
    add(
        "process_virtual_memory_bytes",
        "gauge",
        "Virtual memory size, in bytes.",
        status_bytes("VmSize:"),
    );
    add(
        "process_open_fds",
        "gauge",
        "Number of open file descriptors.",
        open_fds(),
    );
    add(
        "process_max_fds",
        "gauge",
        "Maximum number of open file descriptors.",
        max_fds(),
    );
    add(
        "process_start_time_seconds",
        "gauge",
        "Start time of the process, as a Unix timestamp in seconds.",
        start_time(),
    );
    text
}

fn cpu_seconds() -> Option<f64> {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    let seconds = u32::try_from(time.tv_sec).ok()?;
    let nanoseconds = u32::try_from(time.tv_nsec).ok()?;
    Some(f64::from(seconds) + f64::from(nanoseconds) / 1e9)
}

/// Returns the resident memory of this process.
pub(super) fn resident_bytes() -> Option<u64> {
    status_kib("VmRSS:")?.checked_mul(1_024)
}

/// Returns a field of `/proc/self/status`, in KiB.
fn status_kib(field: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.trim().strip_suffix("kB")?.trim().parse().ok()
}

fn status_bytes(field: &str) -> Option<f64> {
    // Exact up to 2^53 bytes.
    status_kib(field).map(|kib| kib as f64 * 1_024.0)
}

fn open_fds() -> Option<f64> {
    let count = std::fs::read_dir("/proc/self/fd").ok()?.count();
    u32::try_from(count).ok().map(f64::from)
}

fn max_fds() -> Option<f64> {
    let limit = getrlimit(Resource::Nofile).current?;
    u32::try_from(limit).ok().map(f64::from)
}

/// Returns the start time of the process as a Unix timestamp. It is computed once, at the first
/// scrape.
fn start_time() -> Option<f64> {
    static START: OnceLock<Option<f64>> = OnceLock::new();
    *START.get_or_init(|| {
        let uptime = std::fs::read_to_string("/proc/uptime").ok()?;
        let uptime: f64 = uptime.split(' ').next()?.parse().ok()?;
        // Field 22 is the start time in hundredths of a second since boot. The kernel ABI fixes
        // this unit on every supported architecture. Skip the name in parentheses, which may
        // contain spaces.
        let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
        let (_, fields) = stat.rsplit_once(')')?;
        let ticks: f64 = fields.split_whitespace().nth(19)?.parse().ok()?;
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .ok()?
            .as_secs_f64();
        Some(now - (uptime - ticks / 100.0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_is_described_by_plausible_numbers() {
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_secs_f64();
        let started = start_time().unwrap();
        assert!(
            started <= now + 1.0 && started > now - 86_400.0,
            "{started} against {now}"
        );
        assert!(open_fds().unwrap() >= 3.0);
        assert!(status_bytes("VmRSS:").unwrap() > 100_000.0);
        assert_eq!(render().matches("# TYPE").count(), 6);
    }
}
