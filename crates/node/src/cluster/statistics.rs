//! Node and cluster statistics for `$SYS/` and the admin API. Counters start with the process.

use raft_store::ShardId;

use crate::base::clock;
use crate::base::proto::StatisticsReply;
use crate::cluster::Cluster;
use crate::metrics::sums::SUMS;

/// Returns the statistics of this node.
pub(crate) fn of_this_node(cluster: &Cluster) -> StatisticsReply {
    let closed = SUMS.connections_closed.get();
    let opened = SUMS.connections_opened.get();
    let transient_subscriptions = cluster.dispatch.incarnation().map_or(0, |local| {
        let (exact, wildcard, shared) = local.registry.transient_subscriptions();
        u64::try_from(exact.saturating_add(wildcard).saturating_add(shared)).unwrap_or(u64::MAX)
    });
    StatisticsReply {
        uptime_s: clock::now().saturating_sub(cluster.started).as_secs(),
        connections: opened.saturating_sub(closed),
        connections_opened: opened,
        packets_received: SUMS.packets_received.get(),
        packets_sent: SUMS.packets_sent.get(),
        publishes_received: SUMS.publishes_received.get(),
        publishes_sent: SUMS.publishes_sent.get(),
        messages_dropped: SUMS.messages_dropped.get(),
        bytes_received: SUMS.bytes_received.get(),
        bytes_sent: SUMS.bytes_sent.get(),
        transient_subscriptions,
    }
}

/// Cluster-wide totals, according to this node's replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stored {
    /// Sessions, connected or not.
    pub(crate) sessions: u64,
    /// Sessions without a connection.
    pub(crate) disconnected: u64,
    /// Subscriptions of sessions that outlive their connection.
    pub(crate) subscriptions: u64,
    /// Number of retained messages.
    pub(crate) retained: u64,
    /// Shards whose leader this node does not know.
    pub(crate) leaderless: u64,
}

/// Sums the totals of all local replicas.
pub(crate) fn stored(cluster: &Cluster) -> Stored {
    let mut stored = Stored::default();
    let number = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    for shard in (0..cluster.shards.count()).map(ShardId) {
        let Some(shard) = cluster.shards.shard(shard) else {
            continue;
        };
        let (sessions, connected, subscriptions, retained) = shard.with_machine(|machine| {
            let sessions = machine.session_count();
            let connected = machine.connected_count();
            let subscriptions = machine.subscription_count();
            (sessions, connected, subscriptions, machine.retained_count())
        });
        stored.sessions = stored.sessions.saturating_add(number(sessions));
        stored.disconnected = stored
            .disconnected
            .saturating_add(number(sessions.saturating_sub(connected)));
        stored.subscriptions = stored.subscriptions.saturating_add(number(subscriptions));
        stored.retained = stored.retained.saturating_add(number(retained));
        stored.leaderless = stored
            .leaderless
            .saturating_add(u64::from(shard.leader().is_none()));
    }
    stored
}
