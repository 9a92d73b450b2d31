//! Formats lists of nodes for messages.

use raft_store::NodeId;

/// Formats node IDs as "node 1" or "nodes 1, 3".
pub(crate) fn listed<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    let nodes: Vec<String> = nodes.into_iter().map(ToString::to_string).collect();
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", nodes.join(", "))
}
