//! Writes the leader's queue limits to the log, so that they apply to every persistent session and
//! are the same on every replica (decision 0067).

use std::time::Duration;

use raft_store::{Command, QueueLimits, Response, ShardId};

use crate::cluster::broker::Broker;
use crate::cluster::leader_duties::propose_as_leader;
use crate::config::QueueStorage;

/// How long the disk share that a peer has reported counts.
const SHARE_AGE_MAX: Duration = Duration::from_secs(5);

/// Proposes the current limits of a shard that this node leads, if the log has other ones.
pub(crate) async fn log_queue_limits(broker: &Broker, shard: ShardId) {
    let logged = broker.shards.shard(shard).and_then(|replica| {
        replica.with_machine(|machine| machine.maintains_queues().then(|| machine.queue_limits()))
    });
    let Some(logged) = logged.filter(|_| broker.serving().is_some()) else {
        return;
    };
    let logged_share = logged.and_then(|logged| logged.disk_share_bytes);
    let mut shares = broker.reports.disk_shares(SHARE_AGE_MAX);
    shares.push(broker.disk.queue_share_bytes());
    let share = share_of_majority(shares, broker.majority()).or(logged_share);
    let limits = broker
        .limits()
        .of_session(QueueStorage::Disk, u16::MAX, false);
    let wanted = QueueLimits {
        messages_max: limits.queue_messages_max,
        bytes_max: limits.queue_bytes_max,
        overflow: limits.queue_overflow,
        disk_share_bytes: share.filter(|share| *share < limits.queue_bytes_max),
    };
    if logged == Some(wanted) {
        return;
    }
    let responses = propose_as_leader(broker, shard, &[Command::SetQueueLimits(wanted)]).await;
    if responses.first() == Some(&Response::Done)
        && let (None, Some(bytes)) = (logged_share, wanted.disk_share_bytes)
    {
        tracing::info!(%shard, bytes, "disk space limits queues to less than limits.queue_max_bytes");
    }
}

/// Returns the largest share that a majority can store, so that one node with a full disk costs no
/// messages. `None` if too few nodes have reported theirs.
fn share_of_majority(mut shares: Vec<u64>, majority: usize) -> Option<u64> {
    shares.retain(|share| *share > 0);
    shares.sort_unstable_by(|one, other| other.cmp(one));
    shares.get(majority.checked_sub(1)?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_full_disk_lowers_the_share_only_while_a_majority_needs_it() {
        assert_eq!(share_of_majority(vec![1, 90, 80], 2), Some(80));
        assert_eq!(share_of_majority(vec![1, 90], 2), Some(1));
        assert_eq!(share_of_majority(vec![0, 90], 2), None);
    }
}
