//! What this node's replicas applied → who on this node is concerned.
//!
//! Every replica computes the same effects; the node that holds the connection carries them out,
//! the others drop them. Called in log order, once per entry, on the thread that applies: nothing
//! here waits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use codec::{TopicName, Utf8};
use parking_lot::{Mutex, RwLock};
use raft_store::{
    Applied, Command, Effect, Holder, Incarnation, MemberTable, NodeId, OutboxTarget, Settings,
    ShardId, Shards, WaitingItem,
};
use session::Body;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::access::AccessPolicy;
use crate::base::clock;
use crate::cluster::fences::{ExpiredFence, ExpiredFences};
use crate::config::Config;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::mailbox::{Mail, waking_at_the_end};
use crate::delivery::registry::LiveMessage;
use crate::delivery::routes::RouteMap;
use crate::delivery::shared::{Claimed, SharedMessage};
use crate::delivery::waiter::CommandWaiter;
use crate::metrics::causes::LossCause;
use crate::metrics::count;
use crate::metrics::count::losses::{self, Direction, Loss};
use crate::trace;

/// Brings effects to their receivers.
#[derive(Debug)]
pub(crate) struct Dispatch {
    node: NodeId,
    /// The route table follows what is applied.
    pub(crate) routes: Arc<RouteMap>,
    /// This node's replicas, once they have started.
    shards: OnceLock<Weak<Shards>>,
    local: RwLock<Option<Arc<LocalIncarnation>>>,
    /// The nodes of the cluster. Up to date before an entry that changes them counts as seen.
    members: watch::Sender<Arc<MemberTable>>,
    counted_before: Mutex<Option<BTreeSet<NodeId>>>,
    /// An incarnation of some node began or ended.
    pub(crate) lives_changed: Notify,
    /// Per node: the newest incarnation that was declared over.
    over: RwLock<BTreeMap<NodeId, (Incarnation, Instant)>>,
    /// Per node: the newest ended incarnation that the current incarnation told every shard about.
    told: Mutex<BTreeMap<NodeId, Incarnation>>,
    /// Fences that may go.
    pub(crate) fences: ExpiredFences,
    /// This process has been watching the incarnations of nodes since then.
    began: Instant,
    /// Authentication and authorization: logins, the deny list, topic rules.
    pub(crate) access: watch::Sender<Arc<AccessPolicy>>,
    /// Per shard: this node leads it, as looked at now and then.
    leads: Vec<AtomicBool>,
    /// Per shard: newest outbox item taken by the current incarnation.
    outbox_taken: Vec<AtomicU64>,
}

impl Dispatch {
    /// `access`: what decides who is let in, as far as this node's files say it.
    pub(crate) fn new(node: NodeId, config: &Config, access: AccessPolicy) -> Self {
        let shards = config.cluster.shards;
        Self {
            node,
            access: watch::Sender::new(Arc::new(access)),
            routes: Arc::new(RouteMap::new(shards, config.mqtt.shared_strategies.clone())),
            shards: OnceLock::new(),
            local: RwLock::new(None),
            members: watch::Sender::default(),
            counted_before: Mutex::default(),
            lives_changed: Notify::new(),
            over: RwLock::new(BTreeMap::new()),
            told: Mutex::new(BTreeMap::new()),
            fences: ExpiredFences::default(),
            began: Instant::now(),
            leads: (0..shards).map(|_| AtomicBool::new(false)).collect(),
            outbox_taken: (0..shards).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// The replicas have started.
    pub(crate) fn set_shards(&self, shards: &Arc<Shards>) {
        // Once per process; a second call would bring the same.
        drop(self.shards.set(Arc::downgrade(shards)));
    }

    /// This node's current incarnation.
    pub(crate) fn incarnation(&self) -> Option<Arc<LocalIncarnation>> {
        self.local.read().clone()
    }

    /// Installs a new incarnation, or none.
    pub(crate) fn set_incarnation(&self, local: Option<Arc<LocalIncarnation>>) {
        self.told.lock().clear();
        for taken in &self.outbox_taken {
            taken.store(0, Ordering::Release);
        }
        *self.local.write() = local;
    }

    /// The nodes of the cluster, as far as applied here.
    pub(crate) fn members(&self) -> Arc<MemberTable> {
        Arc::clone(&self.members.borrow())
    }

    /// Puts in force what the cluster keeps now: users, rules, and the messages that are looked for.
    pub(crate) fn set_settings(&self, settings: &Arc<Settings>) {
        trace::look_for(settings);
        self.access.send_modify(|access| {
            *access = Arc::new(access.with_settings(settings));
        });
    }

    /// Tells when nodes were added or removed.
    pub(crate) fn watch_members(&self) -> watch::Receiver<Arc<MemberTable>> {
        self.members.subscribe()
    }

    /// The members are these, unless newer ones are known.
    pub(crate) fn set_members(&self, members: Arc<MemberTable>) {
        // All of it under one lock: of two calls at once, the one that knows less must not win.
        self.members.send_if_modified(|known| {
            let members = self.where_found(members);
            let is_new = known.members.is_empty()
                || members.change > known.change
                || (members.change == known.change && members != *known);
            if is_new {
                self.note_counted(known, &members);
                known.clone_from(&members);
                if let Some(shards) = self.shards.get().and_then(Weak::upgrade) {
                    shards.dialer().set_members(known);
                }
                if let Some(local) = self.incarnation() {
                    local.follow(known);
                }
            }
            is_new
        });
    }

    fn note_counted(&self, known: &MemberTable, next: &MemberTable) {
        let mut before = self.counted_before.lock();
        if next.change > known.change.saturating_add(1) || known.members.is_empty() {
            *before = None;
        } else if !known.counted().eq(next.counted()) {
            *before = Some(known.counted().collect());
        }
    }

    /// The nodes that were counted before the last change to them, if this process saw that change.
    pub(crate) fn counted_before(&self) -> Option<BTreeSet<NodeId>> {
        self.counted_before.lock().clone()
    }

    /// Opens the streams of an incarnation that was just installed to the members known by now.
    pub(crate) fn connect(&self, local: &LocalIncarnation) {
        self.members.send_if_modified(|known| {
            local.follow(known);
            false
        });
    }

    /// The members with the addresses at which they were found.
    fn where_found(&self, members: Arc<MemberTable>) -> Arc<MemberTable> {
        let Some(shards) = self.shards.get().and_then(Weak::upgrade) else {
            return members;
        };
        let mut found = MemberTable::clone(&members);
        for (node, member) in &mut found.members {
            member.address = shards.dialer().now_at(*node, &member.address);
        }
        Arc::new(found)
    }

    /// That incarnation was declared over while this process ran: nothing that it sends counts any
    /// more.
    pub(crate) fn is_over(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let over = self.over.read();
        over.get(&node)
            .is_some_and(|(over, _)| *over >= incarnation)
    }

    /// For how long this process has known that no incarnation of the node serves; the caller knows
    /// that none does now.
    pub(crate) fn over_for(&self, node: NodeId) -> Duration {
        let over = self.over.read();
        over.get(&node)
            .map_or(self.began, |(_, since)| *since)
            .elapsed()
    }

    /// Remembers whether this node leads a shard.
    pub(crate) fn set_leads(&self, shard: ShardId, leads: bool) {
        if let Some(known) = self.leads.get(usize::from(shard.0)) {
            known.store(leads, Ordering::Relaxed);
        }
    }

    fn leads(&self, shard: ShardId) -> bool {
        let leads = self.leads.get(usize::from(shard.0));
        leads.is_some_and(|leads| leads.load(Ordering::Relaxed))
    }

    /// Newest outbox item of a shard that the current incarnation has taken.
    pub(crate) fn outbox_taken(&self, shard: ShardId) -> u64 {
        let taken = self.outbox_taken.get(usize::from(shard.0));
        taken.map_or(0, |taken| taken.load(Ordering::Acquire))
    }

    /// One applied entry: what each of its batches did.
    pub(crate) fn on_applied(&self, shard: ShardId, index: u64, entry: Vec<Applied>) {
        waking_at_the_end(|| self.hand_out(shard, index, entry));
    }

    fn hand_out(&self, shard: ShardId, index: u64, entry: Vec<Applied>) {
        // All route changes first: whoever is answered finds them in the table.
        let effects = entry.iter().flat_map(|applied| &applied.effects);
        let has_routes = self.routes.take_routes(effects);
        let local = self.incarnation();
        for applied in entry {
            let proposer = local.as_ref().and_then(|local| local.proposer(shard));
            let since = proposer.map(|proposer| proposer.on_applied(index, &applied));
            let since = since.unwrap_or_default();
            let mut commands = applied.effects_after.iter().zip(since).peekable();
            for (position, effect) in applied.effects.into_iter().enumerate() {
                while commands.next_if(|(end, _)| **end <= position).is_some() {}
                let since = commands.peek().and_then(|(_, since)| *since);
                self.carry_out(shard, local.as_ref(), (effect, since));
            }
        }
        self.routes.handed_out(shard, index, has_routes);
    }

    /// `since`: when the PUBLISH came whose effect it is.
    fn carry_out(
        &self,
        shard: ShardId,
        local: Option<&Arc<LocalIncarnation>>,
        (effect, since): (Effect, Option<Instant>),
    ) {
        match effect {
            Effect::Resumed { holder, .. }
            | Effect::Send { holder, .. }
            | Effect::SendPubrel { holder, .. }
            | Effect::Resync { holder, .. }
            | Effect::Close { holder, .. } => self.mail(local, &holder, effect, since),
            Effect::FencesOver { client_id, epoch } => {
                self.fences.expired(ExpiredFence {
                    shard,
                    client_id,
                    epoch,
                });
            }
            Effect::LiveOutbox {
                node,
                incarnation,
                number,
                item,
            } => {
                let Some(local) = local else { return };
                if node == self.node && incarnation == local.id.incarnation {
                    self.take_outbox_item(shard, local, number, item);
                }
            }
            // The route table took them already.
            Effect::RouteAdded { .. } | Effect::RouteRemoved { .. } => {}
            Effect::Members(members) => self.set_members(members),
            Effect::Settings(settings) if shard == ShardId::ZERO => self.set_settings(&settings),
            // Other shards keep no users or rules.
            Effect::Settings(_) => {}
            Effect::NodeUp { node, incarnation } => {
                self.node_up(shard, local, node, incarnation);
            }
            Effect::NodeDown { node, incarnation } => {
                self.node_down(shard, local, node, incarnation);
            }
            // Every replica computes the loss; one node counts it.
            Effect::Dropped { cause } if self.leads(shard) => count::dropped_by_session(cause),
            Effect::Dropped { .. } => {}
            Effect::QueueFull {
                client_id,
                owner,
                topic,
            } => {
                let loss = Loss {
                    client_id: client_id.as_str(),
                    user: owner.as_ref().map(Utf8::as_str),
                    topic: topic.as_ref().map_or("", TopicName::as_str),
                    reason: LossCause::QueueFull,
                    direction: Direction::ToClient,
                };
                // Whichever node is asked later knows; one writes the line.
                losses::note(&loss, self.leads(shard));
            }
        }
    }

    /// An item of an outbox for this incarnation. After an installed snapshot all that wait come
    /// again.
    fn take_outbox_item(
        &self,
        shard: ShardId,
        local: &Arc<LocalIncarnation>,
        number: u64,
        item: WaitingItem,
    ) {
        let Some(taken) = self.outbox_taken.get(usize::from(shard.0)) else {
            return;
        };
        if number <= taken.load(Ordering::Acquire) {
            return;
        }
        let shards = self.shards.get().and_then(Weak::upgrade);
        let replica = shards.as_ref().and_then(|shards| shards.shard(shard));
        let stored = match &item.body {
            Body::Here(stored) => Some(Arc::clone(stored)),
            Body::Stored(reference) => replica.and_then(|replica| replica.message(reference.id)),
        };
        taken.store(number, Ordering::Release);
        let Some(stored) = stored else { return };
        // In the time of this node instead of the shard's.
        let expires_at = stored.expires_at.zip(replica).map(|(expires_at, replica)| {
            let now = replica.leader_time();
            clock::in_millis(expires_at.as_millis().saturating_sub(now.as_millis()))
        });
        let Some(share) = item.share else {
            let live_message = LiveMessage {
                message: &stored.message,
                expires_at,
                retained_version: stored.retained_version,
                since: None,
            };
            local.registry.deliver(&item.publisher, &live_message);
            return;
        };
        let message = stored.message.clone();
        let shared = SharedMessage::owned(item.publisher, Arc::new(share), message, expires_at);
        let target = OutboxTarget::Node(self.node, local.id.incarnation);
        Claimed::claim(local, shard, target, number, shared);
    }

    /// Mail for a connection of this incarnation of this node.
    fn mail(
        &self,
        local: Option<&Arc<LocalIncarnation>>,
        holder: &Holder,
        effect: Effect,
        since: Option<Instant>,
    ) {
        let Some(local) = local else { return };
        if holder.node != self.node || holder.incarnation != local.id.incarnation {
            return;
        }
        if let Some(mailbox) = local.registry.mailbox(holder.connection)
            && let Some(mail) = Mail::of(effect, since)
        {
            mailbox.push(mail);
        }
    }

    /// Shard 0 alone decides which incarnations there are.
    fn node_up(
        &self,
        shard: ShardId,
        local: Option<&Arc<LocalIncarnation>>,
        node: NodeId,
        begun: Incarnation,
    ) {
        if shard != ShardId::ZERO {
            return;
        }
        tracing::info!(peer = %node, incarnation = %begun, "node up");
        if let Some(local) = local {
            local.peer_up(node, begun);
        }
        self.lives_changed.notify_waiters();
    }

    /// Whatever this node proposes to another shard from now on comes after the declaration: a
    /// client that connects here after the end of its former node's incarnation must not be
    /// overtaken there by what that incarnation still has under way.
    fn tell_other_shards(
        &self,
        shard: ShardId,
        local: Option<&Arc<LocalIncarnation>>,
        node: NodeId,
        ended: Incarnation,
    ) {
        let Some(local) = local else { return };
        if node == self.node {
            return;
        }
        {
            let mut told = self.told.lock();
            let newest = told.entry(node).or_default();
            if *newest >= ended {
                return;
            }
            *newest = ended;
        }
        let command = Command::NodeDown {
            node,
            incarnation: ended,
        };
        for other in local
            .shards()
            .filter(|other| *other != shard && *other != ShardId::ZERO)
        {
            local.propose(other, &command, CommandWaiter::None);
        }
    }

    fn node_down(
        &self,
        shard: ShardId,
        local: Option<&Arc<LocalIncarnation>>,
        node: NodeId,
        ended: Incarnation,
    ) {
        self.tell_other_shards(shard, local, node, ended);
        if shard != ShardId::ZERO {
            return;
        }
        tracing::info!(peer = %node, incarnation = %ended, "node down");
        {
            let mut over = self.over.write();
            let newest = over.entry(node).or_insert_with(|| (ended, Instant::now()));
            if newest.0 < ended {
                *newest = (ended, Instant::now());
            }
        }
        self.routes.incarnation_ended(node, ended);
        if let Some(local) = local {
            if node == self.node && local.id.incarnation <= ended {
                if !local.ended.is_cancelled() {
                    tracing::warn!(incarnation = %ended, "this node's incarnation was declared over");
                }
                local.ended.cancel();
            } else if let Some(link) = local.links.get(&node) {
                link.end(ended);
            }
            local.on_shared_incarnation_ended(node, ended);
        }
        self.lives_changed.notify_waiters();
    }
}
