//! PURE. The start and end of node incarnations, and the fences between connections.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use codec::ClientId;
use session::Session;

use super::presence::TAKEOVER;
use super::steps::SESSION_COST;
use super::{Machine, NodeRecord};
use crate::model::batch::{Batch, ProposerId};
use crate::model::command::{
    CloseReason, Disconnect, Effect, Ending, Refusal, Response, Responses,
};
use crate::model::feature::Feature;
use crate::model::ids::{Epoch, Holder, Incarnation, NodeId, ReplicaId};
use crate::model::state::{StateKey, StateRecord};

impl NodeRecord {
    /// Returns the responses to a batch that was applied recently.
    pub(super) fn answers_to(&self, sequence: u64) -> Option<&Responses> {
        let age = usize::try_from(self.last_sequence.checked_sub(sequence)?).ok()?;
        let mut kept = std::iter::once(&self.answers).chain(self.earlier.iter().rev());
        // 0 is not a valid sequence number: it means that the incarnation has applied no batch.
        kept.nth(age).filter(|_| sequence > 0)
    }

    /// Records the next batch, and keeps the responses to the last `kept` ones.
    pub(super) fn advance(&mut self, answers: Responses, kept: usize) {
        let previous = std::mem::replace(&mut self.answers, answers);
        if self.last_sequence > 0 && kept > 1 {
            self.earlier.push_back(previous);
        }
        if self.earlier.len() >= kept {
            self.earlier.pop_front();
        }
        self.last_sequence = self.last_sequence.saturating_add(1);
    }

    pub(super) fn record(&self) -> StateRecord {
        StateRecord::Node {
            incarnation: self.incarnation,
            down: self.down,
            last_sequence: self.last_sequence,
            answers: Arc::clone(&self.answers),
            earlier: self.earlier.clone(),
        }
    }
}

/// Whether a batch is applied, treated as a duplicate, or refused.
pub(super) enum Admission {
    Apply,
    Repeat(Responses),
    Refuse(Refusal),
}

impl Machine {
    /// Decides whether a batch is new, a duplicate, or from an incarnation that has ended.
    pub(super) fn admit(&mut self, batch: &Batch, effects: &mut Vec<Effect>) -> Admission {
        let (node, incarnation) = match batch.proposer {
            ProposerId::Node { node, incarnation } => (node, incarnation),
            ProposerId::Outbox { .. } | ProposerId::Idempotent => return Admission::Apply,
        };
        let known = self.nodes.get(&node).map(|known| known.incarnation);
        if known.is_none_or(|known| known < incarnation) {
            self.begin_incarnation(node, incarnation, effects);
        }
        let Some(record) = self.nodes.get(&node) else {
            return Admission::Refuse(Refusal::Malformed);
        };
        if record.incarnation > incarnation || record.down {
            return Admission::Refuse(Refusal::StaleIncarnation);
        }
        if let Some(answers) = record.answers_to(batch.sequence) {
            return Admission::Repeat(Arc::clone(answers));
        }
        // An older batch is a late duplicate. One after a gap is sent again after its predecessor.
        if batch.sequence != record.last_sequence.saturating_add(1) {
            return Admission::Refuse(Refusal::Malformed);
        }
        Admission::Apply
    }

    /// Returns the newest known incarnation of each node, and whether it was declared down.
    pub fn incarnations(&self) -> impl Iterator<Item = (NodeId, Incarnation, bool)> + '_ {
        self.nodes
            .iter()
            .map(|(node, record)| (*node, record.incarnation, record.down))
    }

    /// Starts the incarnation numbered with this entry's index. A process whose replica was
    /// replaced must not end the incarnation of its successor.
    pub(super) fn node_up(
        &mut self,
        node: NodeId,
        replica: Option<ReplicaId>,
        effects: &mut Vec<Effect>,
    ) -> Response {
        let is_replaced = replica.is_some_and(|replica| replica != self.replica_of(node));
        if !self.members.may_serve(node) || (is_replaced && self.has(Feature::ReplicaChecks)) {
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
            earlier: VecDeque::new(),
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
            earlier: VecDeque::new(),
        });
        if record.incarnation > incarnation || (record.incarnation == incarnation && record.down) {
            return;
        }
        record.incarnation = incarnation;
        record.down = true;
        (record.answers, record.earlier) = (Arc::new([]), VecDeque::new());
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

    /// Adds a connection to the index by incarnation.
    pub(super) fn index_connection(&mut self, client_id: &ClientId, holder: &Holder) {
        let connected = self
            .connected_clients
            .entry((holder.node, holder.incarnation));
        connected.or_default().insert(client_id.clone());
    }

    /// Removes the index entry of a connection unless another one of this client shares it.
    pub(super) fn unindex_connection(&mut self, client_id: &ClientId, gone: &Holder) {
        let of = (gone.node, gone.incarnation);
        let is_shared = self.sessions.get(client_id).is_some_and(|record| {
            let mut others = record.connections();
            others.any(|holder| (holder.node, holder.incarnation) == of)
        });
        if !is_shared && let Some(connected) = self.connected_clients.get_mut(&of) {
            connected.remove(client_id);
            if connected.is_empty() {
                self.connected_clients.remove(&of);
            }
        }
    }

    /// Returns the clients with a connection on an ended incarnation that is not yet recorded as
    /// closed.
    pub(super) fn ended_connections(
        &self,
    ) -> impl Iterator<Item = (&(NodeId, Incarnation), &BTreeSet<ClientId>)> {
        let connected = self.connected_clients.iter();
        connected.filter(|((node, incarnation), _)| self.is_incarnation_over(*node, *incarnation))
    }

    /// Step: closes connections of ended incarnations.
    pub(super) fn close_ended_connections(&mut self, effects: &mut Vec<Effect>) {
        let ended: Vec<_> = self.ended_connections().map(|(of, _)| *of).collect();
        for (node, upto) in ended {
            self.close_connections(node, upto, effects);
        }
    }

    /// Closes a client's connections on ended incarnations before the steps reach them.
    pub(super) fn close_ended_connections_of(
        &mut self,
        client_id: &ClientId,
        effects: &mut Vec<Effect>,
    ) {
        if self.paging.is_none() {
            return;
        }
        let ended = self.ended_connections();
        let ended = ended.filter(|(_, connected)| connected.contains(client_id));
        let ended: Vec<_> = ended.map(|(of, _)| *of).collect();
        for (node, upto) in ended {
            self.end_connections(client_id, node, upto, effects);
        }
    }

    /// Closes the connections of a node's incarnations up to `upto`, as far as the budget allows.
    fn close_connections(&mut self, node: NodeId, upto: Incarnation, effects: &mut Vec<Effect>) {
        while self.budget.left > 0 {
            let mut connected = self
                .connected_clients
                .range((node, Incarnation(0))..=(node, upto));
            let Some(client_id) = connected
                .next()
                .and_then(|(_, connected)| connected.first())
                .cloned()
            else {
                return;
            };
            let subscriptions = self.session(&client_id).map(Session::subscription_count);
            let subscriptions = u64::try_from(subscriptions.unwrap_or(0)).unwrap_or(u64::MAX);
            self.budget
                .spend(SESSION_COST.saturating_add(subscriptions));
            self.end_connections(&client_id, node, upto, effects);
        }
    }

    /// Records the connections of these incarnations as closed, and drops the outbox items that
    /// only they could take. Steps close the connections that exceed the budget.
    fn end_incarnations(&mut self, node: NodeId, upto: Incarnation, effects: &mut Vec<Effect>) {
        self.close_connections(node, upto, effects);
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
            self.former_closed(client_id, epoch, (Ending::Abnormal, TAKEOVER), effects);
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
                reason: None,
            };
            self.disconnect(&disconnect, effects);
        }
    }

    /// Refuses commands of older connections of a client whose session lives elsewhere.
    pub(super) fn fence(
        &mut self,
        client_id: ClientId,
        epoch: Epoch,
        effects: &mut Vec<Effect>,
    ) -> Response {
        if self.has(Feature::CompletedTakeovers) {
            if let Some(record) = self.sessions.get(&client_id) {
                // The client's own shard lifts its fence with the last former connection.
                if record.formers.is_empty() {
                    return Response::Done;
                }
                self.report_takeover(&client_id, TAKEOVER);
            }
            effects.push(Effect::Fenced {
                client_id: client_id.clone(),
                epoch,
            });
        }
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

    /// Returns whether a connection was taken over, but is neither fenced nor recorded as closed. The newer
    /// connection has no CONNACK yet.
    pub(super) fn is_unfenced_former(&self, client_id: &ClientId, epoch: Epoch) -> bool {
        let Some(record) = self.sessions.get(client_id) else {
            return false;
        };
        // A connection from before cluster version 9 has set no fence in this shard.
        self.serves_at_most_once(record.epoch)
            && record.formers.iter().any(|(former, _)| *former == epoch)
            && self
                .fences
                .get(client_id)
                .is_none_or(|fence| *fence <= epoch)
    }

    /// Returns whether a client has a former connection that is not recorded as closed.
    #[must_use]
    pub fn has_former_connection(&self, client_id: &ClientId) -> bool {
        self.sessions
            .get(client_id)
            .is_some_and(|record| !record.formers.is_empty())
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
