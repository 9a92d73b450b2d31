//! Preserves shard time across a restart of this node, in a file next to the databases.
//!
//! A log entry records shard time when it was created, but not how much time has passed since. The
//! host's time since boot advances while Holdfast is not running, so each clock is saved as a pair
//! of shard time and time since boot, along with the boot id. After a reboot or on another host,
//! the boot id differs and the file is ignored. The time since the last entry is then lost, so
//! deadlines are late rather than early.
//!
//! `data_dir/clocks` is text: `clocks 1`, the boot id, and a line
//! `SHARD TIME_MS AT_MS TERM APPLIED_MS [IDLE_UNTIL_MS]` per shard. It is replaced atomically and never synced,
//! because it need not survive a reboot. An unreadable file is treated as missing.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use codec::Timestamp;
use openraft::vote::RaftLeaderId as _;

use crate::model::ids::ShardId;
use crate::storage::type_config::LeaderId;

const FILE: &str = "clocks";
const TEMPORARY: &str = "clocks.new";
const HEAD: &str = "clocks 1";
/// Linux assigns a random id to each boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The saved form of a shard's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeptClock {
    /// Shard time at `at`.
    pub(crate) time: Timestamp,
    /// Time since the machine's boot at which shard time was `time`.
    pub(crate) at: Duration,
    /// The term of the leader that supplied the time.
    pub(crate) term: u64,
    /// The last time that was applied.
    pub(crate) applied: Timestamp,
    /// When an idle leader would have logged the time next.
    pub(crate) idle_until: Timestamp,
}

impl KeptClock {
    /// Returns the highest possible leader id of the saved term, because the file records no node.
    pub(crate) fn leader(&self) -> Option<LeaderId> {
        (self.term > 0).then(|| LeaderId::new(self.term, u64::MAX))
    }
}

/// The clocks of all shards of a node.
pub(crate) type KeptClocks = BTreeMap<ShardId, KeptClock>;

/// The file `data_dir/clocks`, which keeps the clocks of all shards across a restart.
#[derive(Debug)]
pub(crate) struct ClockFile {
    directory: PathBuf,
    /// `None` if the system provides no boot id; nothing is saved then.
    boot: Option<String>,
    written: KeptClocks,
}

impl ClockFile {
    pub(crate) fn new(data_dir: &Path) -> Self {
        let boot = fs::read_to_string(BOOT_ID).ok();
        Self {
            directory: data_dir.to_owned(),
            boot: boot.map(|boot| boot.trim().to_owned()),
            written: KeptClocks::new(),
        }
    }

    /// Returns the clocks saved by an earlier process since the last boot.
    pub(crate) fn read(&self) -> KeptClocks {
        let text = fs::read_to_string(self.directory.join(FILE));
        let clocks = match (&text, &self.boot) {
            (Ok(text), Some(boot)) => parse(text, boot),
            (Ok(_) | Err(_), _) => None,
        };
        let clocks = clocks.unwrap_or_default();
        tracing::info!(clocks = clocks.len(), "loaded saved shard clocks");
        clocks
    }

    /// Saves the clocks unless they are unchanged, so that an idle node writes nothing. Blocks
    /// briefly.
    pub(crate) fn write(&mut self, clocks: KeptClocks) -> io::Result<()> {
        let Some(boot) = &self.boot else {
            return Ok(());
        };
        if clocks == self.written {
            return Ok(());
        }
        let temporary = self.directory.join(TEMPORARY);
        fs::write(&temporary, render(&clocks, boot))?;
        fs::rename(&temporary, self.directory.join(FILE))?;
        self.written = clocks;
        Ok(())
    }
}

fn render(clocks: &KeptClocks, boot: &str) -> String {
    let mut text = format!("{HEAD}\n{boot}\n");
    for (shard, clock) in clocks {
        // Round up, so that the elapsed time is underestimated.
        let at_ms = clock.at.as_nanos().div_ceil(1_000_000);
        let (time_ms, applied_ms) = (clock.time.as_millis(), clock.applied.as_millis());
        let (shard, term) = (shard.0, clock.term);
        // Writing to a string does not fail.
        write!(text, "{shard} {time_ms} {at_ms} {term} {applied_ms}").ok();
        if clock.idle_until > clock.applied {
            write!(text, " {}", clock.idle_until.as_millis()).ok();
        }
        text.push('\n');
    }
    text
}

/// Returns `None` if the file is from another boot, or is corrupt.
fn parse(text: &str, boot: &str) -> Option<KeptClocks> {
    // A truncated file ends in the middle of a line.
    let mut lines = text.strip_suffix('\n')?.split('\n');
    if lines.next()? != HEAD || lines.next()? != boot {
        return None;
    }
    lines.map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<(ShardId, KeptClock)> {
    let mut fields = line.split(' ');
    let shard = ShardId(fields.next()?.parse().ok()?);
    let mut number = || fields.next()?.parse::<u64>().ok();
    let clock = KeptClock {
        time: Timestamp::from_millis(number()?),
        at: Duration::from_millis(number()?),
        term: number()?,
        applied: Timestamp::from_millis(number()?),
        idle_until: Timestamp::from_millis(fields.next().unwrap_or("0").parse().ok()?),
    };
    fields.next().is_none().then_some((shard, clock))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clocks() -> KeptClocks {
        let clock = |seconds: u64| KeptClock {
            time: Timestamp::from_millis(seconds * 1000 + 1),
            at: Duration::from_secs(seconds),
            term: seconds,
            applied: Timestamp::from_millis(seconds * 1000),
            idle_until: Timestamp::ZERO,
        };
        (0..3)
            .map(|shard| (ShardId(shard), clock(7 + u64::from(shard))))
            .collect()
    }

    #[test]
    fn saved_clocks_are_read_by_the_next_process_of_the_same_boot() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = ClockFile::new(directory.path());
        assert_eq!(file.read(), KeptClocks::new());
        for clocks in [KeptClocks::new(), clocks()] {
            file.write(clocks.clone()).unwrap();
            assert_eq!(ClockFile::new(directory.path()).read(), clocks);
        }
        assert!(!directory.path().join(TEMPORARY).exists());
        let after_a_boot = ClockFile {
            boot: Some("another".to_owned()),
            ..ClockFile::new(directory.path())
        };
        assert_eq!(after_a_boot.read(), KeptClocks::new());
        let without_boot_id = ClockFile {
            boot: None,
            ..ClockFile::new(directory.path())
        };
        assert_eq!(without_boot_id.read(), KeptClocks::new());
    }

    #[test]
    fn unchanged_clocks_are_not_written_again() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = ClockFile::new(directory.path());
        file.write(clocks()).unwrap();
        fs::remove_file(directory.path().join(FILE)).unwrap();
        file.write(clocks()).unwrap();
        assert!(!directory.path().join(FILE).exists());
    }

    #[test]
    fn a_truncated_or_corrupt_file_is_ignored() {
        let text = render(&clocks(), "boot");
        assert_eq!(parse(&text, "boot"), Some(clocks()));
        let cut = |length: usize| text.get(..length).unwrap();
        // A file truncated at the end of a line is a valid, shorter file.
        let partial = (0..text.len()).filter(|length| !cut(*length).ends_with('\n'));
        for length in partial {
            assert_eq!(parse(cut(length), "boot"), None, "{length}");
        }
        for line in ["x 1 2 3 4", "0 1 2 3", "0 1 2 3 4 5 6", "0 1 2 3 -4", ""] {
            let damaged = format!("{HEAD}\nboot\n{line}\n");
            assert_eq!(parse(&damaged, "boot"), None, "{line}");
        }
    }

    #[test]
    fn time_since_boot_is_rounded_up() {
        let clock = KeptClock {
            time: Timestamp::ZERO,
            at: Duration::from_nanos(1_000_001),
            term: 1,
            applied: Timestamp::ZERO,
            idle_until: Timestamp::ZERO,
        };
        let text = render(&[(ShardId(0), clock)].into(), "boot");
        assert!(text.ends_with("\n0 0 2 1 0\n"), "{text}");
    }
}
