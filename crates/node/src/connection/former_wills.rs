//! Delays CONNACK and PUBLISH until the wills of the client's earlier connections are delivered.
//!
//! `cluster/former_wills.rs` explains why, and when a will counts as delivered.
//! `raft-store/src/machine/wills.rs` decides whether a will is published or canceled.

use std::time::Duration;

use tokio::time::sleep;

use crate::cluster::broker::Broker;
use crate::cluster::former_wills::PATIENCE;
use crate::connection::Connection;
use crate::connection::client::Client;
use crate::delivery::former_wills::FormerWillsOut;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::mailbox::Mailbox;

/// How long CONNACK waits for an earlier will. This covers a takeover between healthy nodes (a few
/// commits) and the detection of a node killed with `kill -9`. A client that only subscribes should
/// not wait longer.
const CONNACK_WAIT: Duration = Duration::from_millis(500);
/// Packet type of PUBLISH in a first byte.
const PUBLISH: u8 = 3;

/// Waits briefly for earlier wills before CONNACK. If they are still pending, returns a handle that
/// the connection must wait on before it publishes.
pub(super) async fn before_connack(
    broker: &Broker,
    local: &LocalIncarnation,
    client: &Client,
    mailbox: &Mailbox,
) -> Option<FormerWillsOut> {
    let patience = broker.config.cluster.node_down_after * PATIENCE;
    let connection = (client.shard, &client.client_id, client.epoch);
    let mut out = local
        .former_wills
        .wait(&broker.shards, connection, patience)?;
    let is_out = tokio::select! {
        () = out.wait() => true,
        // A newer connection has taken over.
        () = mailbox.closing() => false,
        () = local.ended.cancelled() => false,
        () = sleep(CONNACK_WAIT) => false,
    };
    if is_out {
        return None;
    }
    tracing::debug!(
        client_id = client.client_id.as_str(),
        "publishes when its former will is out"
    );
    Some(out)
}

impl Connection {
    /// Returns whether the next packet is a PUBLISH that must wait for an earlier will.
    pub(super) fn waits_for_wills(&self) -> bool {
        let first = self.wire.input.first();
        self.former_wills.is_some() && first.is_some_and(|byte| byte >> 4 == PUBLISH)
    }
}
