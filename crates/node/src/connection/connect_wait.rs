//! A CONNECT that comes before the node can serve waits; one that is read late may be from the
//! past.
//!
//! A node without its lease for a moment will serve soon: CONNECT waits. And a CONNECT may be read
//! long after it was sent, because the node was paused or computed its password: if the client has
//! gone and has been elsewhere since, it must not lose its session to its own past. That it has
//! closed its side says nothing alone: devices leave as soon as all is sent.

use std::sync::Arc;
use std::time::Duration;

use codec::ClientId;
use raft_store::{Command, Epoch};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use crate::access::refused::Refused;
use crate::cluster::broker::Broker;
use crate::cluster::epochs::newest_epoch;
use crate::connection::wire::Wire;
use crate::delivery::connect_order::Turn;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::waiter::CommandWaiter;
use crate::metrics::causes::RejectCause;

/// This node may not serve now.
pub(super) const UNAVAILABLE: Refused = Refused::of(RejectCause::NoLease);

/// The client has closed this connection, and has had another one since.
const OVERTAKEN: Refused = Refused::of(RejectCause::Takeover);

/// No client gives a node up sooner: who has closed its side by then has sent all it wanted to.
const GIVES_UP_AFTER: Duration = Duration::from_millis(500);

/// How often a CONNECT that waits looks by itself: a lease that ran out and was renewed at once
/// shows no change.
const LOOK: Duration = Duration::from_secs(1);

/// A CONNECT that was read, and when.
#[derive(Debug)]
pub(super) struct Arrival {
    /// CONNACK must have been sent by then.
    deadline: Instant,
    /// When its socket was accepted.
    accepted: std::time::Instant,
    /// It may have been sent before a pause of this node.
    is_old: bool,
    /// The newest connection in the client's shard that may be older than this one.
    newest: Epoch,
    /// Connections of the client that come later wait for it.
    pub(super) turn: Option<Turn>,
}

impl Arrival {
    /// The CONNECT of this client, on a socket that was `accepted` then.
    pub(super) fn new(
        broker: &Broker,
        client_id: &ClientId,
        accepted: std::time::Instant,
        deadline: Instant,
    ) -> Self {
        let shard = broker.shard_of(client_id);
        let newest = broker.epochs.before(accepted, shard);
        Self {
            deadline,
            accepted,
            is_old: newest.is_some(),
            newest: newest.unwrap_or_else(|| newest_epoch(broker.shards.shard(shard))),
            turn: None,
        }
    }

    /// Waits until the node serves, and for the client's turn, if it has a name. Returns the
    /// current incarnation.
    ///
    /// # Errors
    /// The node does not serve in time, or the client has been elsewhere since.
    pub(super) async fn admit(
        &mut self,
        broker: &Broker,
        wire: &mut Wire,
        client_id: Option<&ClientId>,
    ) -> Result<Arc<LocalIncarnation>, Refused> {
        let local = self.served(broker).await?;
        if let Some(client_id) = client_id {
            self.turn = Some(Turn::take(&local, client_id).await);
            if wire.look() && self.is_overtaken(broker, &local, client_id).await {
                return Err(OVERTAKEN);
            }
        }
        Ok(local)
    }

    /// This incarnation still serves, or does so again in time.
    pub(super) async fn is_served_by(
        &self,
        broker: &Broker,
        local: &Arc<LocalIncarnation>,
    ) -> bool {
        let serving = self.served(broker).await;
        serving.is_ok_and(|serving| Arc::ptr_eq(&serving, local))
    }

    /// The current incarnation, as soon as this node serves.
    ///
    /// # Errors
    /// It does not in time, or will not soon.
    async fn served(&self, broker: &Broker) -> Result<Arc<LocalIncarnation>, Refused> {
        let mut lease = broker.lease.watch();
        loop {
            if let Some(local) = broker.serving() {
                return Ok(local);
            }
            broker.drain.admit()?;
            let now = Instant::now();
            if now >= self.deadline || !broker.lease.is_expected() {
                return Err(UNAVAILABLE);
            }
            let until = self.deadline.min(now + LOOK);
            // The sender lives as long as the broker.
            drop(timeout_at(until, lease.changed()).await);
        }
    }

    /// The client, which has closed this connection, opened another one after it: on another node,
    /// or here, where it still is.
    async fn is_overtaken(
        &self,
        broker: &Broker,
        local: &LocalIncarnation,
        client_id: &ClientId,
    ) -> bool {
        if !self.is_old && self.accepted.elapsed() < GIVES_UP_AFTER {
            return false;
        }
        if !knows_all(broker, local, client_id).await {
            return true;
        }
        let shard = broker.shards.shard(broker.shard_of(client_id));
        let view = shard.and_then(|shard| shard.with_machine(|m| m.session_view(client_id)));
        let Some(view) = view.filter(|view| view.epoch > self.newest) else {
            return false;
        };
        if local.registry.turns.opened(client_id) != Some(view.epoch) {
            return true;
        }
        let facts = view.holder.map(|h| local.registry.facts(h.connection));
        facts
            .flatten()
            .is_some_and(|facts| facts.accepted > self.accepted)
    }
}

/// Waits until this node's replica knows all that was committed before; false: not in time.
async fn knows_all(broker: &Broker, local: &LocalIncarnation, client_id: &ClientId) -> bool {
    let (sender, answer) = oneshot::channel();
    let shard = broker.shard_of(client_id);
    local.propose(shard, &Command::Barrier, CommandWaiter::Task(sender));
    let answered = timeout(broker.config.mqtt.connect_timeout, answer);
    let answered = local.ended.run_until_cancelled(answered).await;
    matches!(answered, Some(Ok(Ok(_))))
}
