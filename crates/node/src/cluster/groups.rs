//! Makes shared subscriptions work as queues: no message waits while a member has capacity (decision
//! 0069).

pub(crate) mod backlog;
pub(crate) mod mover;
mod receivers;
pub(crate) mod stalls;

use std::time::Duration;

use parking_lot::Mutex;

use crate::api::groups::GroupMember;

/// A member that owes an acknowledgement and has sent none for this long is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// What this node has observed of the groups.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    /// The local members that no shard knows about: those with clean sessions, and stalled ones.
    members: Mutex<Vec<GroupMember>>,
}

impl Groups {
    /// Returns the members on this node that have a clean session or are stalled.
    pub(crate) fn local_members(&self) -> Vec<GroupMember> {
        self.members.lock().clone()
    }
}
