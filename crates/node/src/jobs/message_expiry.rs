//! Frees the expired messages of persistent sessions. The leader of a shard searches its queues, in
//! rounds that each block apply briefly (decision 0067).

use std::sync::Arc;
use std::time::Duration;

use raft_store::{ExpiryScan, Shard, ShardId};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use crate::base::ticks::{self, Rest};
use crate::cluster::Cluster;
use crate::cluster::proposal::propose_as_leader;

/// Minimum interval between passes over all sessions.
const PASS_INTERVAL: Duration = Duration::from_secs(2);
/// The pause that follows the searching of a pass.
const REST: Rest = Rest {
    factor: 50,
    max: Duration::from_secs(30),
};
/// Delay between rounds, in which other entries are applied.
const ROUND_DELAY: Duration = Duration::from_millis(5);

/// Frees expired messages while this node leads the shard. Runs until the node stops.
pub(crate) async fn run(cluster: Arc<Cluster>, shard: ShardId) {
    let Some(replica) = cluster.shards.shard(shard) else {
        return;
    };
    let mut scan = ExpiryScan::default();
    loop {
        let searching = pass(&cluster, replica, &mut scan).await.unwrap_or_else(|| {
            scan = ExpiryScan::default();
            Duration::ZERO
        });
        ticks::pause(PASS_INTERVAL).await;
        sleep(REST.after(searching).saturating_sub(PASS_INTERVAL)).await;
    }
}

/// Runs one pass. Returns the time spent searching, or `None` if this node cannot propose.
async fn pass(cluster: &Cluster, replica: &Shard, scan: &mut ExpiryScan) -> Option<Duration> {
    let (shard, now) = (replica.id(), replica.leader_time());
    let mut searching = Duration::ZERO;
    while cluster.leads(shard) && cluster.serving().is_some() {
        if !replica.with_machine(|machine| machine.needs_expiry_scan(scan)) {
            return None;
        }
        let began = Instant::now();
        let found =
            block_in_place(|| replica.with_machine(|machine| machine.find_expired(scan, now)));
        searching += began.elapsed();
        let Some(commands) = found else {
            return Some(searching);
        };
        if propose_as_leader(cluster, shard, &commands).await.len() < commands.len() {
            return None;
        }
        sleep(ROUND_DELAY).await;
    }
    None
}
