//! Ends sessions that have had no connection for their Session Expiry Interval. The leader of the
//! session's shard proposes the expiry; `session/expiry.rs` computes the deadline.

use raft_store::{BATCH_COST_MAX, Command, Response, ShardId};

use crate::cluster::Cluster;
use crate::cluster::proposal::propose_as_leader;
use crate::metrics::count;

/// Maximum number of expiries proposed in one round.
const EXPIRIES_MAX: usize = 1000;

/// Proposes the end of sessions whose deadline has passed by the leader's clock.
pub(crate) async fn expire_sessions(cluster: &Cluster, shard: ShardId) {
    let Some(replica) = cluster.shards.shard(shard) else {
        return;
    };
    let now = replica.leader_time();
    let due = replica.with_machine(|machine| machine.due(now, EXPIRIES_MAX));
    let commands: Vec<Command> = due
        .into_iter()
        .map(|due| Command::ExpireSession {
            client_id: due.client_id,
            epoch: due.epoch,
        })
        .collect();
    for batch in batches(&commands) {
        let responses = propose_as_leader(cluster, shard, batch).await;
        if responses.is_empty() {
            return;
        }
        let expired = responses
            .iter()
            .filter(|response| **response == Response::Done);
        expired.for_each(|_| count::session_expired());
    }
}

/// Divides commands into batches that exceed [`BATCH_COST_MAX`] by at most one command.
fn batches(commands: &[Command]) -> impl Iterator<Item = &[Command]> {
    let costliest = commands.iter().map(Command::row_bytes).max().unwrap_or(0);
    commands.chunks(BATCH_COST_MAX.div_ceil(costliest.max(1)))
}

#[cfg(test)]
mod tests {
    use codec::ClientId;
    use raft_store::Epoch;

    use super::*;

    #[test]
    fn only_the_expiries_of_long_client_ids_take_several_batches() {
        let batch_count = |id_bytes: usize| {
            let command = Command::ExpireSession {
                client_id: ClientId::new(&"x".repeat(id_bytes)).unwrap(),
                epoch: Epoch(1),
            };
            batches(&vec![command; EXPIRIES_MAX]).count()
        };
        assert_eq!([36, 1_024].map(batch_count), [1, 15]);
    }
}
