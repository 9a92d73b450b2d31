//! The client side of the queries from which a node builds the cluster's history.

use raft_store::NodeId;

use super::{Queries, Unreachable};
use crate::admin::history;
use crate::admin::history_samples::{Counters, Samples};
use crate::base::proto::query::NodeRequest;

impl Queries {
    /// Returns the current counters of one member.
    pub(in crate::admin) async fn counters(&self, node: NodeId) -> Result<Counters, Unreachable> {
        if node == self.broker.cluster.node {
            return Ok(history::counters(&self.broker));
        }
        let request = NodeRequest {
            cluster: self.name(),
            counters: true,
            ..NodeRequest::default()
        };
        self.fetch_report(node, request).await
    }

    /// Returns the samples that a peer has recorded.
    pub(in crate::admin) async fn cluster_history(
        &self,
        peer: NodeId,
    ) -> Result<Samples, Unreachable> {
        let request = NodeRequest {
            cluster: self.name(),
            cluster_history: true,
            ..NodeRequest::default()
        };
        self.fetch_report(peer, request).await
    }
}
