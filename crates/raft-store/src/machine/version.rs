//! PURE. The cluster version: the newest batch format that every member is known to read.
//!
//! Replicas of two releases must stay equal while nodes are replaced one by one. So what is new in
//! a command's effect waits for `RaiseVersion`, which older binaries refuse to read: from that
//! entry on every replica does it, and before it none.

use super::Machine;
use crate::model::command::Response;
use crate::model::state::{StateKey, StateRecord};

/// As of the first release, where no entry says anything else.
const FIRST: u32 = 3;
/// From here on a session keeps what its connection has left to read of retained messages.
const KEEPS_RESTS: u32 = 4;
/// From here on the session of an anonymous client goes to the first user who connects as that
/// client.
const GIVES_SESSIONS_AWAY: u32 = 4;
/// From here on `NodeUp` is refused for a log that was replaced.
const CHECKS_REPLICAS: u32 = 6;

impl Machine {
    /// The newest batch format that every member is known to read.
    #[must_use]
    pub fn cluster_version(&self) -> u32 {
        self.cluster_version.max(FIRST)
    }

    pub(super) fn raise_version(&mut self, version: u32) -> Response {
        if version > self.cluster_version() {
            self.cluster_version = version;
            self.changes.insert(StateKey::ClusterVersion);
        }
        Response::Done
    }

    /// None as long as it says nothing that an older binary does not know.
    pub(super) fn version_record(&self) -> Option<StateRecord> {
        (self.cluster_version > FIRST).then_some(StateRecord::ClusterVersion(self.cluster_version))
    }

    pub(super) fn gives_sessions_away(&self) -> bool {
        self.cluster_version >= GIVES_SESSIONS_AWAY
    }

    pub(super) fn checks_replicas(&self) -> bool {
        self.cluster_version >= CHECKS_REPLICAS
    }

    pub(super) fn keeps_rests(&self) -> bool {
        self.cluster_version >= KEEPS_RESTS
    }
}
