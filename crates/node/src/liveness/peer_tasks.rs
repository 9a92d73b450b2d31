//! Runs a heartbeat and a probe for each peer, as the members change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft_store::NodeId;
use tokio_util::task::AbortOnDropHandle;

use crate::liveness::{Monitor, heartbeat};
use crate::membership::peer_probe;

/// Runs a heartbeat task and a probe task for each peer, following membership changes.
pub(crate) async fn follow(monitor: Arc<Monitor>) {
    let mut changes = monitor.cluster.dispatch.watch_members();
    let mut heartbeats: BTreeMap<NodeId, AbortOnDropHandle<()>> = BTreeMap::new();
    let mut probes: BTreeMap<NodeId, AbortOnDropHandle<()>> = BTreeMap::new();
    loop {
        changes.mark_unchanged();
        let peers = monitor.cluster.peers();
        heartbeats.retain(|peer, _| peers.contains(peer));
        for peer in &peers {
            let task = || {
                AbortOnDropHandle::new(tokio::spawn(heartbeat::run(Arc::clone(&monitor), *peer)))
            };
            heartbeats.entry(*peer).or_insert_with(task);
        }
        // A node in `cluster.peers` that is not a member may be running a separate cluster.
        let listed = monitor
            .cluster
            .config
            .cluster
            .peers
            .iter()
            .map(|peer| NodeId(peer.id));
        let probed: BTreeSet<NodeId> = listed
            .filter(|peer| *peer != monitor.cluster.node)
            .chain(peers)
            .collect();
        for (gone, _) in probes.extract_if(.., |peer, _| !probed.contains(peer)) {
            monitor.membership.histories.observations().forget(gone);
        }
        for peer in probed {
            let task = || {
                AbortOnDropHandle::new(tokio::spawn(peer_probe::run(
                    Arc::clone(&monitor.membership),
                    peer,
                )))
            };
            probes.entry(peer).or_insert_with(task);
        }
        // The sender lives as long as the broker.
        drop(changes.changed().await);
    }
}
