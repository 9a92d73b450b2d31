//! PURE. Catching up after an installed snapshot replaces a replica. The node never saw the effects
//! of the skipped entries, so they are derived from the two states.

use std::sync::Arc;

use codec::ClientId;

use super::routes::Change;
use super::{Machine, SessionRecord};
use crate::model::command::{CloseReason, Effect, OutboxTarget};
use crate::model::ids::Holder;

impl Machine {
    /// Returns the effects that bring a node from `old` to this newer state of the same shard. Call
    /// once, before the first apply. The effects are, in order:
    /// - this state's routes, then the removal of `old`'s, so that no route is ever missing;
    /// - the members, the settings, then incarnations that started or ended;
    /// - `Close` for connections that this state no longer has;
    /// - `Resumed` for connections that `old` did not have, treating everything in flight as
    ///   already sent;
    /// - `Resync` for connections of hosted sessions that both states have;
    /// - `FencesOver` where it may have been missed;
    /// - `LiveOutbox` for every item waiting for a node. Nodes skip numbers that they already have.
    ///
    /// Skipped `Dropped` effects were counted by the replicas that applied them.
    pub fn catch_up(&mut self, old: &Self) -> Vec<Effect> {
        self.boot_effects = Vec::new();
        let mut effects = self.all_routes(Change::Added);
        // A loaded state that has applied nothing has not emitted its routes yet.
        if old.boot_effects.is_empty() {
            effects.extend(old.all_routes(Change::Removed));
        }
        effects.extend(self.members_effect());
        // Emitted even if equal: `old` may have been loaded without ever emitting its settings.
        if !(self.settings().is_empty() && old.settings().is_empty()) {
            effects.push(Effect::Settings(Arc::clone(self.settings())));
        }
        self.catch_up_incarnations(old, &mut effects);
        for (client_id, before) in &old.sessions {
            if let Some(holder) = before.holder
                && self.holder(client_id) != Some(holder)
            {
                let reason = CloseReason::TakenOver;
                effects.push(Effect::Close { holder, reason });
            }
        }
        for (client_id, record) in &self.sessions {
            let before = old.sessions.get(client_id);
            self.catch_up_session(client_id, record, before, &mut effects);
        }
        self.catch_up_outbox(&mut effects);
        effects
    }

    fn catch_up_incarnations(&self, old: &Self, effects: &mut Vec<Effect>) {
        for (&node, record) in &self.nodes {
            let incarnation = record.incarnation;
            let before = old.nodes.get(&node);
            let was_known = before.is_some_and(|before| before.incarnation == incarnation);
            if !was_known {
                if let Some(before) = before {
                    let incarnation = before.incarnation;
                    effects.push(Effect::NodeDown { node, incarnation });
                }
                effects.push(Effect::NodeUp { node, incarnation });
            }
            let was_down = was_known && before.is_some_and(|before| before.down);
            if record.down && !was_down {
                effects.push(Effect::NodeDown { node, incarnation });
            }
        }
    }

    fn holder(&self, client_id: &ClientId) -> Option<Holder> {
        self.sessions.get(client_id)?.holder
    }

    fn catch_up_session(
        &self,
        client_id: &ClientId,
        record: &SessionRecord,
        before: Option<&SessionRecord>,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(holder) = record.holder {
            let session = record.session.as_deref();
            if before.and_then(|before| before.holder) != Some(holder) {
                effects.push(self.resumed(client_id, holder, session));
            } else if let Some(session) = session {
                let in_flight = self.in_flight(session);
                effects.push(Effect::Resync { holder, in_flight });
            }
        }
        let had_none =
            before.is_some_and(|before| before.formers.is_empty() && before.epoch == record.epoch);
        if record.formers.is_empty() && !had_none {
            effects.push(Effect::FencesOver {
                client_id: client_id.clone(),
                epoch: record.epoch,
            });
        }
    }

    fn catch_up_outbox(&self, effects: &mut Vec<Effect>) {
        for (&target, queue) in self.outbox.targets() {
            let OutboxTarget::Node(node, incarnation) = target else {
                continue;
            };
            for (&number, item) in &queue.items {
                let item = self.waiting_item(item);
                effects.extend(item.map(|item| Effect::LiveOutbox {
                    node,
                    incarnation,
                    number,
                    item,
                }));
            }
        }
    }
}
