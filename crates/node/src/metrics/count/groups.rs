//! Records the metrics of shared subscriptions.

use metrics::gauge;

use crate::metrics::names::{
    SHARED_GROUP_BACKLOG_MESSAGES, SHARED_GROUP_OLDEST_AGE_SECONDS, SHARED_MEMBERS_STALLED,
};

/// Records the number of stalled memberships on this node.
pub(crate) fn stalled_members(count: usize) {
    gauge!(SHARED_MEMBERS_STALLED).set(u32::try_from(count).unwrap_or(u32::MAX));
}

/// Records the stored backlog of a group.
pub(crate) fn group_backlog(group: &str, messages: u64, oldest_age_s: u64) {
    let real = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
    gauge!(SHARED_GROUP_BACKLOG_MESSAGES, "group" => group.to_owned()).set(real(messages));
    gauge!(SHARED_GROUP_OLDEST_AGE_SECONDS, "group" => group.to_owned()).set(real(oldest_age_s));
}
