//! PURE. The start and end of node incarnations, and the fences between connections.

use std::sync::Arc;

use codec::ClientId;

use super::{Machine, NodeRecord};
use crate::model::command::{CloseReason, Disconnect, Effect, Ending, Refusal, Response};
use crate::model::ids::{Epoch, Holder, Incarnation, NodeId, ReplicaId};
use crate::model::state::{StateKey, StateRecord};

impl NodeRecord {
    pub(super) fn record(&self) -> StateRecord {
        StateRecord::Node {
            incarnation: self.incarnation,
            down: self.down,
            last_sequence: self.last_sequence,
            answers: Arc::clone(&self.answers),
        }
    }
}

impl Machine {
    /// Starts the incarnation numbered with this entry's index. A process whose replica was
    /// replaced must not end the incarnation of its successor.
    pub(super) fn node_up(
        &mut self,
        node: NodeId,
        replica: Option<ReplicaId>,
        effects: &mut Vec<Effect>,
    ) -> Response {
        let is_replaced = replica.is_some_and(|replica| replica != self.replica_of(node));
        if !self.members.may_serve(node) || (is_replaced && self.checks_replicas()) {
            return Response::Refused(Refusal::OtherMembers);
        }
        // An entry may contain the same proposal twice; the second changes nothing.
        let incarnation = Incarnation(self.index);
        self.begin_incarnation(node, incarnation, effects);
        Response::NodeUp { incarnation }
    }

    /// Starts a newer incarnation of a node and ends all earlier ones. A duplicate within one entry
    /// changes nothing.
    pub(super) fn begin_incarnation(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        effects: &mut Vec<Effect>,
    ) {
        let known = self.nodes.get(&node).map(|known| known.incarnation);
        if known.is_some_and(|known| known >= incarnation) {
            return;
        }
        // This includes incarnations that this shard knows only as outbox targets.
        let earlier = Incarnation(incarnation.0.saturating_sub(1));
        self.end_incarnations(node, earlier, effects);
        if let Some(incarnation) = known {
            effects.push(Effect::NodeDown { node, incarnation });
        }
        let record = NodeRecord {
            incarnation,
            down: false,
            last_sequence: 0,
            answers: Arc::new([]),
        };
        self.nodes.insert(node, record);
        self.changes.insert(StateKey::Node(node));
        effects.push(Effect::NodeUp { node, incarnation });
    }

    /// Ends one incarnation and all earlier ones, but never a later one.
    pub(super) fn declare_down(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        effects: &mut Vec<Effect>,
    ) {
        let record = self.nodes.entry(node).or_insert_with(|| NodeRecord {
            incarnation,
            down: false,
            last_sequence: 0,
            answers: Arc::new([]),
        });
        if record.incarnation > incarnation || (record.incarnation == incarnation && record.down) {
            return;
        }
        record.incarnation = incarnation;
        record.down = true;
        record.answers = Arc::new([]);
        self.changes.insert(StateKey::Node(node));
        self.end_incarnations(node, incarnation, effects);
        effects.push(Effect::NodeDown { node, incarnation });
    }

    /// Returns whether an incarnation has ended and accepts no more messages.
    pub(super) fn is_incarnation_over(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.nodes.get(&node).is_some_and(|known| {
            known.incarnation > incarnation || (known.incarnation == incarnation && known.down)
        })
    }

    /// Records every connection of these incarnations as closed, and drops the outbox items that
    /// only they could take.
    fn end_incarnations(&mut self, node: NodeId, upto: Incarnation, effects: &mut Vec<Effect>) {
        let held: Vec<ClientId> = self
            .held
            .iter()
            .filter(|(held_node, incarnation, _)| *held_node == node && *incarnation <= upto)
            .map(|(_, _, client_id)| client_id.clone())
            .collect();
        for client_id in held {
            self.end_connections(&client_id, node, upto, effects);
        }
        for target in self.outbox.node_targets(node, upto) {
            self.end_outbox_target(target, effects);
        }
    }

    /// Closes one client's connections on the ended incarnations of a node.
    fn end_connections(
        &mut self,
        client_id: &ClientId,
        node: NodeId,
        upto: Incarnation,
        effects: &mut Vec<Effect>,
    ) {
        let ended = |holder: &Holder| holder.node == node && holder.incarnation <= upto;
        let Some(record) = self.sessions.get(client_id) else {
            return;
        };
        let former_epochs: Vec<Epoch> = record
            .formers
            .iter()
            .filter(|(_, holder)| ended(holder))
            .map(|(epoch, _)| *epoch)
            .collect();
        let current = record
            .holder
            .filter(ended)
            .map(|holder| (record.epoch, holder));
        for epoch in former_epochs {
            self.former_closed(client_id, epoch, Ending::Abnormal, effects);
        }
        if let Some((epoch, holder)) = current {
            effects.push(Effect::Close {
                holder,
                reason: CloseReason::NodeDown,
            });
            let disconnect = Disconnect {
                client_id: client_id.clone(),
                epoch,
                session_expiry_interval_s: None,
                ending: Ending::Abnormal,
            };
            self.disconnect(&disconnect, effects);
        }
    }

    /// Refuses commands of older connections of a client whose session lives elsewhere.
    pub(super) fn fence(&mut self, client_id: ClientId, epoch: Epoch) -> Response {
        let fence = self.fences.entry(client_id.clone()).or_insert(epoch);
        if *fence > epoch {
            return Response::Refused(Refusal::StaleEpoch);
        }
        *fence = epoch;
        self.changes.insert(StateKey::Fence(client_id));
        Response::Done
    }

    pub(super) fn fence_end(&mut self, client_id: &ClientId, epoch: Epoch) -> Response {
        if self
            .fences
            .get(client_id)
            .is_some_and(|fence| *fence <= epoch)
        {
            self.fences.remove(client_id);
            self.changes.insert(StateKey::Fence(client_id.clone()));
        }
        Response::Done
    }

    /// Returns whether this connection is fenced or replaced, so that its publishes must be
    /// refused.
    pub(super) fn is_stale_publisher(&self, client_id: &ClientId, epoch: Epoch) -> bool {
        let fenced = self
            .fences
            .get(client_id)
            .is_some_and(|fence| *fence > epoch);
        let replaced = self
            .sessions
            .get(client_id)
            .is_some_and(|record| record.epoch != epoch);
        fenced || replaced
    }
}
