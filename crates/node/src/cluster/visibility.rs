//! Decides when a SUBACK may be sent: once every node that may start a PUBLISH has seen the change
//! (G5).
//!
//! This holds when every node that is not declared down confirms the change, or one lease duration
//! after a majority has confirmed it. A node that renews its lease after that point learns of the
//! change from that majority, and has no lease until it has applied it. The duration is the longest
//! that a node of this majority grants.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use liveness::{Change, Seen};
use raft_store::{Dialer, NodeId, PeerChannel, PerPeer};
use tokio::time::{sleep, timeout};

use crate::base::proto::peers_client::PeersClient;
use crate::base::proto::{AnnouncementPosition, AwaitSeenReply, AwaitSeenRequest, ShardPosition};
use crate::cluster::Cluster;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::mailbox::Mail;
use crate::delivery::seen::VisibleWaiter;

/// Delay before a failed query to a peer is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of concurrent query rounds. Further changes are batched into the next round.
const ROUNDS_MAX: usize = 16;

/// The clients used to query which changes the peers have seen.
#[derive(Debug)]
pub(crate) struct Visibility {
    clients: PerPeer<PeersClient<PeerChannel>>,
}

impl Visibility {
    /// Creates the clients without connecting.
    pub(crate) fn new(dialer: &Dialer) -> Self {
        let clients = PerPeer::new(dialer, |_, channel| PeersClient::new(channel));
        Self { clients }
    }

    /// Returns a client for each peer.
    pub(crate) fn clients(&self, cluster: &Cluster) -> Vec<(NodeId, PeersClient<PeerChannel>)> {
        let peers = cluster.peers().into_iter();
        peers.map(|peer| (peer, self.clients.get(peer))).collect()
    }

    /// Waits until every peer that has clients has delivered the messages of the entries up to
    /// `needed`. A peer that is declared down or is catching up has no clients.
    pub(crate) async fn everywhere(&self, cluster: &Cluster, needed: &Seen) {
        let has_seen = |reply: &AwaitSeenReply| reply.seen || reply.idle;
        let clients = self.clients(cluster).into_iter();
        let request = AwaitSeenRequest {
            delivered: true,
            ..to_proto(needed)
        };
        let queries =
            clients.map(|(peer, client)| query_until(cluster, peer, client, &request, has_seen));
        join_all(queries).await;
    }

    /// Runs one round of queries, and returns whether the change is visible. Returns `false` if
    /// fewer than a majority have seen it, or if the membership changed and a new member may have
    /// been missed.
    pub(crate) async fn seen(&self, cluster: &Cluster, needed: &Seen) -> bool {
        let members = cluster.members();
        let counts = |node: &NodeId| members.counted().any(|counted| counted == *node);
        let mut queries: FuturesUnordered<_> = self
            .clients(cluster)
            .into_iter()
            .map(|(peer, client)| async move { (peer, query(cluster, peer, client, needed).await) })
            .collect();
        let mut seen = usize::from(counts(&cluster.node));
        let mut expired = cluster.expired_nodes();
        let mut down = BTreeSet::new();
        let mut lease = cluster.liveness.lease.duration();
        while seen < cluster.majority() {
            match queries.next().await {
                Some((peer, outcome)) => {
                    if let PeerOutcome::Seen { lease: theirs, .. } = outcome {
                        lease = lease.max(theirs);
                    }
                    let has_seen = outcome.merge(&mut expired, &mut down) && counts(&peer);
                    seen = seen.saturating_add(usize::from(has_seen));
                }
                None => return false,
            }
        }
        // A majority has seen the change, so wait at most one lease duration for the other nodes.
        let remaining = async {
            while let Some((_, outcome)) = queries.next().await {
                outcome.merge(&mut expired, &mut down);
            }
            if !down.is_subset(&expired) {
                // A node that was declared down may still be serving under an earlier lease.
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = remaining => {}
            () = sleep(lease) => {}
        }
        cluster.members().change == members.change
    }
}

/// Runs one round of queries for a membership change, and returns whether every node that may serve
/// has seen it.
///
/// This holds one lease duration after enough nodes have seen it that no lease can be renewed
/// without one of them. Unlike a SUBACK, this must also succeed while half of the counted nodes are
/// down, since the next change may be the one that stops counting them. A node without an
/// incarnation also counts: it lists what it has seen once it has one.
pub(crate) async fn members_seen(cluster: &Cluster, needed: &Seen) -> bool {
    let members = cluster.members();
    let queries =
        cluster
            .visibility
            .clients(cluster)
            .into_iter()
            .map(|(peer, mut client)| async move {
                let reply = timeout(
                    cluster.liveness.lease.duration(),
                    client.await_seen(to_proto(needed)),
                )
                .await;
                Some((peer, reply.ok()?.ok()?.into_inner())).filter(|(_, reply)| reply.seen)
            });
    let replies: Vec<_> = join_all(queries).await.into_iter().flatten().collect();
    let seen: BTreeSet<NodeId> = replies
        .iter()
        .map(|(peer, _)| *peer)
        .chain([cluster.node])
        .collect();
    let counted = members.counted().collect();
    if !blocks_leases(&seen, &counted, cluster.dispatch.counted_before().as_ref()) {
        return false;
    }
    let expired = cluster.expired_nodes();
    let is_over = |node: &NodeId| {
        expired.contains(node)
            && replies
                .iter()
                .all(|(_, reply)| reply.long_over.contains(&node.0.into()))
    };
    if !members
        .members
        .keys()
        .all(|node| seen.contains(node) || is_over(node))
    {
        let leases = replies
            .iter()
            .map(|(_, reply)| Duration::from_millis(reply.lease_ms));
        sleep(leases.fold(cluster.liveness.lease.duration(), Duration::max)).await;
    }
    cluster.members().change == members.change
}

/// Returns whether every majority of `counted`, and of the nodes counted `before`, includes a node
/// of `seen`.
fn blocks_leases(
    seen: &BTreeSet<NodeId>,
    counted: &BTreeSet<NodeId>,
    before: Option<&BTreeSet<NodeId>>,
) -> bool {
    let twice = |of: &BTreeSet<NodeId>| 2 * seen.intersection(of).count();
    // The two sets differ by one node, so a majority of one meets every majority of the other.
    twice(counted) > counted.len()
        || (twice(counted) == counted.len()
            && before.is_some_and(|before| twice(before) >= before.len()))
}

/// Sends `Mail::Visible` to a connection once its change is visible.
pub(crate) fn wait_until_seen(
    cluster: &Arc<Cluster>,
    local: &Arc<LocalIncarnation>,
    change: Change,
    waiter: VisibleWaiter,
) {
    let begins = {
        let mut gathered = local.awaiting_seen.lock();
        gathered.needed.add(change);
        gathered.waiters.push(waiter);
        let begins = gathered.rounds < ROUNDS_MAX;
        gathered.rounds = gathered.rounds.saturating_add(usize::from(begins));
        begins
    };
    if begins {
        let (cluster, ended) = (Arc::clone(cluster), local.ended.clone());
        let this = Arc::clone(local);
        local.tasks.spawn(async move {
            let rounds = query_gathered(&cluster, &this);
            ended.run_until_cancelled(rounds).await;
        });
    }
}

/// Runs query rounds until no change is pending.
async fn query_gathered(cluster: &Cluster, local: &LocalIncarnation) {
    while let Some((needed, waiters)) = local.awaiting_seen.take() {
        while !cluster.visibility.seen(cluster, &needed).await {
            // Too few nodes were up; retry with those that are up now.
            sleep(RETRY_DELAY).await;
        }
        for (mailbox, tag) in waiters {
            mailbox.push(Mail::Visible { tag });
        }
    }
}

/// The outcome of querying one peer.
enum PeerOutcome {
    /// The peer has seen the change.
    Seen {
        /// The nodes that have been down for longer than its lease.
        expired: BTreeSet<NodeId>,
        /// The duration of the leases that it grants.
        lease: Duration,
    },
    /// The peer has no live incarnation.
    Down(NodeId),
}

impl PeerOutcome {
    /// Merges the outcome into `expired` and `down`. Returns whether the peer has seen the
    /// change.
    fn merge(self, expired: &mut BTreeSet<NodeId>, down: &mut BTreeSet<NodeId>) -> bool {
        match self {
            Self::Seen {
                expired: theirs, ..
            } => {
                expired.retain(|node| theirs.contains(node));
                true
            }
            Self::Down(peer) => {
                down.insert(peer);
                false
            }
        }
    }
}

/// Queries one peer until it has seen the change or is declared down.
async fn query(
    cluster: &Cluster,
    peer: NodeId,
    client: PeersClient<PeerChannel>,
    needed: &Seen,
) -> PeerOutcome {
    let has_seen = |reply: &AwaitSeenReply| reply.seen;
    let Some(reply) = query_until(cluster, peer, client, &to_proto(needed), has_seen).await else {
        return PeerOutcome::Down(peer);
    };
    let nodes = reply.long_over.into_iter();
    let nodes = nodes.filter_map(|node| u16::try_from(node).ok());
    PeerOutcome::Seen {
        expired: nodes.map(NodeId).collect(),
        lease: Duration::from_millis(reply.lease_ms),
    }
}

/// Queries one peer until its reply satisfies `is_enough`. Returns `None` if it is declared down.
async fn query_until(
    cluster: &Cluster,
    peer: NodeId,
    mut client: PeersClient<PeerChannel>,
    request: &AwaitSeenRequest,
    is_enough: impl Fn(&AwaitSeenReply) -> bool,
) -> Option<AwaitSeenReply> {
    loop {
        if !cluster.live_nodes().contains_key(&peer) {
            return None;
        }
        let call = client.await_seen(request.clone());
        match timeout(cluster.liveness.lease.duration(), call).await {
            Ok(Ok(reply)) if is_enough(reply.get_ref()) => return Some(reply.into_inner()),
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

fn to_proto(needed: &Seen) -> AwaitSeenRequest {
    let shards = needed.subscription_index.iter();
    let shards = shards.map(|(shard, index)| ShardPosition {
        shard: u32::from(shard.0),
        index: *index,
    });
    let announcements = needed.announced.iter();
    let announcements = announcements.map(|(node, (incarnation, number))| AnnouncementPosition {
        node: u32::from(node.0),
        incarnation: incarnation.0,
        number: *number,
    });
    AwaitSeenRequest {
        shards: shards.collect(),
        announcements: announcements.collect(),
        delivered: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subsets() -> impl Iterator<Item = BTreeSet<NodeId>> {
        (0..32).map(|mask| {
            (0..5)
                .filter(|node| mask & 1 << node != 0)
                .map(NodeId)
                .collect()
        })
    }

    #[test]
    fn every_current_or_former_majority_includes_a_node_that_has_seen_the_change() {
        let pairs =
            subsets().flat_map(|counted| subsets().map(move |before| (counted.clone(), before)));
        for (counted, before) in
            pairs.filter(|(counted, before)| counted.symmetric_difference(before).count() == 1)
        {
            for seen in subsets().filter(|seen| blocks_leases(seen, &counted, Some(&before))) {
                for table in [&counted, &before] {
                    assert!(
                        2 * table.difference(&seen).count() <= table.len(),
                        "{seen:?} {counted:?} {before:?}"
                    );
                }
            }
        }
    }
}
