//! Records the metrics of backups and replica comparisons.

use std::time::{SystemTime, UNIX_EPOCH};

use metrics::{counter, gauge};

use crate::metrics::{
    ACCESS_RELOAD_FAILURES_TOTAL, ACL_RESTORED_MESSAGES_TOTAL, ACL_WITHHELD_MESSAGES_TOTAL,
    BACKUP_LAST_SUCCESS_TIMESTAMP_SECONDS, MEMBER_REPLACEMENTS_TOTAL, OTLP_DROPPED_SPANS_TOTAL,
    REPLICA_CHECKS_TOTAL, SPAN_LOSS_REASONS,
};

/// Records the time of a successful backup, as `admin/backup.rs` defines it.
pub(crate) fn backed_up() {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    gauge!(BACKUP_LAST_SUCCESS_TIMESTAMP_SECONDS).set(now.map_or(0.0, |now| now.as_secs_f64()));
}

/// Initializes the counters of rare events to 0, so that alerting rules detect the first increase.
pub(crate) fn initialize_rare_counters() {
    for result in ["same", "different", "missed"] {
        counter!(REPLICA_CHECKS_TOTAL, "result" => result).increment(0);
    }
    for reason in SPAN_LOSS_REASONS {
        counter!(OTLP_DROPPED_SPANS_TOTAL, "reason" => reason).increment(0);
    }
    counter!(MEMBER_REPLACEMENTS_TOTAL).increment(0);
    counter!(ACCESS_RELOAD_FAILURES_TOTAL).increment(0);
    counter!(ACL_WITHHELD_MESSAGES_TOTAL).increment(0);
    counter!(ACL_RESTORED_MESSAGES_TOTAL).increment(0);
    // Dashboards expect this gauge, although a node can run for long without pausing a connection.
    for reason in ["order", "output", "retained", "subscribes"] {
        super::blocked(reason).increment(0);
    }
}

/// Counts a comparison of one shard replica with the others.
pub(crate) fn compared(result: &'static str) {
    counter!(REPLICA_CHECKS_TOTAL, "result" => result).increment(1);
}
