//! PURE. The entries that this shard's subscriptions add to every node's route table.
//!
//! | subscription | granted 1 or 2 | granted 0 |
//! |---|---|---|
//! | always | `Shard` | |
//! | while connected | `NodeAtMostOnce` | `NodeAtMostOnce` and `ConnectedShard` |
//! | while connected, if shared | `NodeAtMostOnce` and `ConnectedShard` | `Node` |
//!
//! A connection from before cluster version 9 has `Node` for every subscription that is granted QoS 0.

use codec::{ClientId, Qos, TopicFilter};
use session::Session;

use super::{Machine, is_group_queue};
use crate::model::command::{Effect, RouteTarget};
use crate::model::ids::{Epoch, NodeId};

/// Whether a subscriber is added to the route table or removed from it.
#[derive(Clone, Copy)]
pub(super) enum Change {
    Added,
    Removed,
}

impl Change {
    fn effect(self, filter: &TopicFilter, target: RouteTarget) -> Effect {
        // A clone would add a reference count to the filter that the session stores.
        let filter = filter.detached();
        match self {
            Self::Added => Effect::RouteAdded { filter, target },
            Self::Removed => Effect::RouteRemoved { filter, target },
        }
    }
}

impl Machine {
    /// Emits the routes of a subscription, including those of its connection if it has one.
    pub(super) fn route_subscription(
        &self,
        change: Change,
        client_id: &ClientId,
        filter: &TopicFilter,
        granted: Qos,
        connection: Option<(NodeId, Epoch)>,
        out: &mut Vec<Effect>,
    ) {
        if granted != Qos::AtMostOnce {
            out.push(change.effect(filter, RouteTarget::Shard(self.shard)));
        }
        if is_group_queue(client_id) {
            out.push(change.effect(filter, RouteTarget::GroupQueue(self.shard)));
        }
        if let Some(connection) = connection {
            self.route_connected(change, filter, granted, connection, out);
        }
    }

    /// Emits the routes that a session's subscriptions have only while it is connected.
    pub(super) fn route_connection(
        &self,
        change: Change,
        session: &Session,
        connection: (NodeId, Epoch),
        out: &mut Vec<Effect>,
    ) {
        for (filter, subscription) in session.subscriptions() {
            let granted = subscription.options.qos;
            self.route_connected(change, filter, granted, connection, out);
        }
    }

    /// Passes every route of this state to `visit`, once per reference.
    pub(super) fn visit_routes(&self, mut visit: impl FnMut(TopicFilter, RouteTarget)) {
        let mut added = Vec::new();
        for (client_id, record) in self.sessions.iter() {
            let sessions = record.session.iter();
            for (filter, subscription) in sessions.flat_map(|session| session.subscriptions()) {
                let granted = subscription.options.qos;
                self.route_subscription(
                    Change::Added,
                    client_id,
                    filter,
                    granted,
                    record.holder.map(|it| (it.node, record.epoch)),
                    &mut added,
                );
            }
            for effect in added.drain(..) {
                if let Effect::RouteAdded { filter, target } = effect {
                    visit(filter, target);
                }
            }
        }
    }

    /// Returns the routes, members and settings of a loaded state, unless the node has them.
    pub(super) fn announce(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        if std::mem::take(&mut self.is_unannounced) {
            self.visit_routes(|filter, target| effects.push(Effect::RouteAdded { filter, target }));
            effects.extend(self.members_effect());
            effects.extend(self.settings_effect());
            effects.extend(self.lending_effect());
            effects.extend(self.skipped_since(0));
        }
        effects
    }

    fn route_connected(
        &self,
        change: Change,
        filter: &TopicFilter,
        granted: Qos,
        (node, epoch): (NodeId, Epoch),
        out: &mut Vec<Effect>,
    ) {
        let is_at_most_once = granted == Qos::AtMostOnce;
        if is_at_most_once && (filter.is_shared() || !self.serves_at_most_once(epoch)) {
            out.push(change.effect(filter, RouteTarget::Node(node)));
            return;
        }
        out.push(change.effect(filter, RouteTarget::NodeAtMostOnce(node)));
        if is_at_most_once || filter.is_shared() {
            out.push(change.effect(filter, RouteTarget::ConnectedShard(self.shard)));
        }
    }
}
