//! PURE. The entries that this shard's subscriptions add to every node's route table.
//!
//! | subscription | granted 1 or 2 | granted 0 |
//! |---|---|---|
//! | always | `Shard` | |
//! | while connected | `NodeAtMostOnce`, and of a shared one `ConnectedShard` | `Node` |
//!
//! A subscription granted QoS 0 receives every message on the live plane. Others receive only
//! messages published at QoS 0 that way (DESIGN section 3).

use codec::{ClientId, Qos, TopicFilter};
use session::Session;

use super::{Machine, is_group_queue};
use crate::model::command::{Effect, RouteTarget};
use crate::model::ids::{Holder, NodeId, ShardId};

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
    /// Emits the routes of a subscription, including those of its connection if `holder` is set.
    pub(super) fn route_subscription(
        &self,
        change: Change,
        client_id: &ClientId,
        filter: &TopicFilter,
        granted: Qos,
        holder: Option<Holder>,
        out: &mut Vec<Effect>,
    ) {
        if granted != Qos::AtMostOnce {
            out.push(change.effect(filter, RouteTarget::Shard(self.shard)));
        }
        if is_group_queue(client_id) {
            out.push(change.effect(filter, RouteTarget::GroupQueue(self.shard)));
        }
        if let Some(holder) = holder {
            route_connected(change, self.shard, filter, granted, holder.node, out);
        }
    }

    /// Emits the routes that a session's subscriptions have only while it is connected.
    pub(super) fn route_connection(
        &self,
        change: Change,
        session: &Session,
        node: NodeId,
        out: &mut Vec<Effect>,
    ) {
        for (filter, subscription) in session.subscriptions() {
            let granted = subscription.options.qos;
            route_connected(change, self.shard, filter, granted, node, out);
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
                    record.holder,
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
        }
        effects
    }
}

fn route_connected(
    change: Change,
    shard: ShardId,
    filter: &TopicFilter,
    granted: Qos,
    node: NodeId,
    out: &mut Vec<Effect>,
) {
    if granted == Qos::AtMostOnce {
        out.push(change.effect(filter, RouteTarget::Node(node)));
        return;
    }
    out.push(change.effect(filter, RouteTarget::NodeAtMostOnce(node)));
    if filter.is_shared() {
        out.push(change.effect(filter, RouteTarget::ConnectedShard(shard)));
    }
}
