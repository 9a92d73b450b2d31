//! Pauses openraft's timer while a follower is hearing from its leader.
//!
//! The timer wakes the node five times per heartbeat and shard. A follower needs it only to start
//! an election, which it never does during the lease that began with the leader's last message.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio_util::sync::CancellationToken;

use super::Shard;

impl Shard {
    /// Enables the timer whenever it may be needed, until the group or the node stops.
    pub(crate) async fn manage_election_timer(&self, stop: &CancellationToken) {
        // See `Timeouts` for why this is the lease.
        let lease = Duration::from_millis(self.raft.config().election_timeout_max);
        let mut server = self.server.clone();
        loop {
            let follows = server.borrow_and_update().state == ServerState::Follower;
            let silence = self.heard.silence().filter(|_| follows);
            let lease_left = silence.and_then(|silence| lease.checked_sub(silence));
            self.raft.runtime_config().tick(lease_left.is_none());
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(lease_left.unwrap_or(lease)), if follows => {}
                changed = server.changed() => if changed.is_err() {
                    return;
                },
            }
        }
    }
}
