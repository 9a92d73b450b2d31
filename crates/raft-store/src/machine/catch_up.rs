//! PURE. Catching up after an installed snapshot replaces a replica. The node never saw the effects
//! of the skipped entries, so they are derived from the two states.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use codec::{ClientId, TopicFilter};

use super::{Machine, NodeRecord, SessionRecord};
use crate::model::command::{CloseReason, Effect, OutboxTarget, RouteTarget};
use crate::model::ids::{Epoch, Holder, NodeId};

/// What a node knows of a state that a snapshot replaces. It is much smaller than that state, which
/// can therefore be freed before the new one is loaded.
#[derive(Debug)]
pub struct Outline {
    nodes: BTreeMap<NodeId, NodeRecord>,
    /// Sorted, with the number of references to each.
    routes: Vec<((TopicFilter, RouteTarget), usize)>,
    holders: BTreeMap<ClientId, Holder>,
    with_formers: BTreeSet<ClientId>,
    newest_epoch: Epoch,
    newest_version: u64,
    has_settings: bool,
}

impl Machine {
    /// Returns what [`Self::catch_up`] needs to know about this state.
    #[must_use]
    pub fn outline(&self) -> Outline {
        let mut routes = Vec::new();
        if !self.is_unannounced {
            self.visit_routes(|filter, target| routes.push(((filter, target), 1_usize)));
        }
        routes.sort_unstable();
        routes.dedup_by(|(later, _), (kept, references)| {
            let is_same = later == kept;
            *references = references.saturating_add(is_same.into());
            is_same
        });
        routes.shrink_to_fit();
        let records = || self.sessions.iter();
        let holders = records().filter_map(|(id, record)| Some((id.clone(), record.holder?)));
        let with_formers = records().filter(|(_, record)| !record.formers.is_empty());
        Outline {
            nodes: self.nodes.clone(),
            routes,
            holders: holders.collect(),
            with_formers: with_formers.map(|(id, _)| id.clone()).collect(),
            newest_epoch: self.newest_epoch(),
            newest_version: self.newest_retained_version(),
            has_settings: !self.settings().is_empty(),
        }
    }

    /// Returns the effects that bring a node from `old` to this newer state of the same shard. Call
    /// once, before the first apply. The effects are, in order:
    /// - the routes that only this state has, then the removal of those that only `old` has, so that
    ///   no route is ever missing;
    /// - the members, the settings, then incarnations that started or ended;
    /// - `Close` for connections that this state no longer has;
    /// - `LiveSkipped` if the skipped entries may have had logged messages;
    /// - `Resumed` for connections that `old` did not have, treating everything in flight as
    ///   already sent;
    /// - `Resync` for connections of hosted sessions that both states have;
    /// - `FencesOver` where it may have been missed;
    /// - `LiveOutbox` for every item waiting for a node. Nodes skip numbers that they already have;
    /// - `Lend` for every open loan of a connection;
    /// - `FannedOut` for every finished fan-out.
    ///
    /// Skipped `Dropped` effects were counted by the replicas that applied them.
    pub fn catch_up(&mut self, mut old: Outline) -> Vec<Effect> {
        self.is_unannounced = false;
        let mut effects = self.catch_up_routes(std::mem::take(&mut old.routes));
        effects.extend(self.lending_effect());
        effects.extend(self.members_effect());
        // Emitted even if equal: `old` may have been loaded without ever emitting its settings.
        if old.has_settings || !self.settings().is_empty() {
            effects.push(Effect::Settings(Arc::clone(self.settings())));
        }
        self.catch_up_incarnations(&old, &mut effects);
        for (client_id, &holder) in &old.holders {
            if self.holder(client_id) != Some(holder) {
                let reason = CloseReason::TakenOver;
                effects.push(Effect::Close { holder, reason });
            }
        }
        effects.extend(self.skipped_since(old.newest_version));
        for (client_id, record) in self.sessions.iter() {
            self.catch_up_session(client_id, record, &old, &mut effects);
        }
        self.catch_up_outbox(&mut effects);
        self.repeat_loans(&mut effects);
        self.repeat_all_outcomes(&mut effects);
        effects
    }

    fn catch_up_routes(&self, mut old: Vec<((TopicFilter, RouteTarget), usize)>) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.visit_routes(|filter, target| {
            let route = (filter, target);
            let found = old.binary_search_by(|(known, _)| known.cmp(&route));
            match found.ok().and_then(|at| old.get_mut(at)) {
                Some((_, references @ 1..)) => *references = references.saturating_sub(1),
                Some(_) | None => {
                    let (filter, target) = route;
                    effects.push(Effect::RouteAdded { filter, target });
                }
            }
        });
        for ((filter, target), references) in old {
            let removed = Effect::RouteRemoved { filter, target };
            effects.extend(std::iter::repeat_n(removed, references));
        }
        effects
    }

    fn catch_up_incarnations(&self, old: &Outline, effects: &mut Vec<Effect>) {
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
        old: &Outline,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(holder) = record.holder {
            let session = record.session.as_deref();
            if old.holders.get(client_id) != Some(&holder) {
                effects.push(self.resumed(client_id, holder, session));
            } else if let Some(session) = session {
                let in_flight = self.in_flight(session);
                effects.push(Effect::Resync { holder, in_flight });
            }
        }
        // An epoch that `old` had assigned was the client's newest there too.
        let had_none = record.epoch <= old.newest_epoch && !old.with_formers.contains(client_id);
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
                effects.push(Effect::LiveOutbox {
                    node,
                    incarnation,
                    number,
                    item: self.waiting_item(item),
                });
            }
        }
    }
}
