//! Counts what keeps the data safe: backups, and comparisons of the nodes' copies.

use std::time::{SystemTime, UNIX_EPOCH};

use metrics::{counter, gauge};

use crate::metrics::{
    BACKUP_LAST_SUCCESS_TIMESTAMP_SECONDS, MEMBER_REPLACEMENTS_TOTAL, REPLICA_CHECKS_TOTAL,
};

/// A backup succeeded; `admin/backup.rs` says when one counts.
pub(crate) fn backed_up() {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    gauge!(BACKUP_LAST_SUCCESS_TIMESTAMP_SECONDS).set(now.map_or(0.0, |now| now.as_secs_f64()));
}

/// Rare events begin at 0, so that a rule sees the first one.
pub(crate) fn expect_rare_events() {
    for result in ["same", "different", "missed"] {
        counter!(REPLICA_CHECKS_TOTAL, "result" => result).increment(0);
    }
    counter!(MEMBER_REPLACEMENTS_TOTAL).increment(0);
}

/// A node's copy of a shard was compared with the others.
pub(crate) fn compared(result: &'static str) {
    counter!(REPLICA_CHECKS_TOTAL, "result" => result).increment(1);
}
