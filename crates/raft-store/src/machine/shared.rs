//! PURE. Shared subscriptions: the members in this shard, and the choice of a member for each
//! message (section 4.8.2).
//!
//! The publishing node chooses the shard, and this module chooses the member: by the group's
//! strategy, preferring connected members, and skipping those with a full queue. The round-robin
//! counter and the strategy are replicated, so every replica chooses the same member. Members
//! granted QoS 0 are not listed, because they use the live plane.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;

use codec::{ClientId, Qos, TopicFilter};
use router::Affinity;
use session::group::Job;
use session::{Body, BodyRef, Delivery, DropCause, Session, effective_qos};

use super::Machine;
use super::bodies::Referrers;
use super::groups::{key_of, stored_affinity};
use super::lending::Bounded;
use super::publish::Offered;
use crate::model::command::{Effect, OutboxTarget, PublishShared, Refusal, Response};
use crate::model::ids::ShardId;

/// Maximum number of members tried before a message counts as refused, to bound its work.
const ATTEMPTS_MAX: usize = 32;
/// The number of connected members whose loads are compared for a new message.
const COMPARED_MAX: usize = 8;

/// The members of all shared subscriptions in this shard. Derived from the sessions.
#[derive(Debug, Default)]
pub(super) struct SharedMembers {
    groups: BTreeMap<TopicFilter, Group>,
}

/// The members of one shared subscription. Each list is sorted.
#[derive(Debug, Default)]
struct Group {
    connected: Vec<ClientId>,
    offline: Vec<ClientId>,
}

/// A message for one member of a shared subscription.
pub(super) struct SharedCopy<'a> {
    pub(super) share: &'a Arc<TopicFilter>,
    pub(super) body: BodyRef,
    /// The QoS it was published with.
    pub(super) qos: Qos,
    /// The RETAIN flag it was published with.
    pub(super) retain: bool,
    /// Ties the message to one member; `None` for round robin.
    pub(super) affinity: Option<Affinity>,
}

/// The outcome of delivering a shared message.
pub(super) enum SharedReach {
    /// There is no member here.
    NoMember,
    /// One member has it, or it had expired.
    Delivered,
    /// Every queue that was tried was full.
    Full,
}

impl Group {
    fn list(&mut self, connected: bool) -> &mut Vec<ClientId> {
        if connected {
            &mut self.connected
        } else {
            &mut self.offline
        }
    }
}

impl SharedMembers {
    /// Adds a member, or updates whether it is connected.
    pub(super) fn set(&mut self, filter: &TopicFilter, member: &ClientId, connected: bool) {
        if !self.groups.contains_key(filter) {
            self.groups.insert(filter.detached(), Group::default());
        }
        let Some(group) = self.groups.get_mut(filter) else {
            return;
        };
        if let Ok(at) = group.list(!connected).binary_search(member) {
            group.list(!connected).remove(at);
        }
        let list = group.list(connected);
        if let Err(at) = list.binary_search(member) {
            list.insert(at, member.clone());
        }
    }

    pub(super) fn remove(&mut self, filter: &TopicFilter, member: &ClientId) {
        let Some(group) = self.groups.get_mut(filter) else {
            return;
        };
        for connected in [true, false] {
            let list = group.list(connected);
            if let Ok(at) = list.binary_search(member) {
                list.remove(at);
            }
        }
        if group.connected.is_empty() && group.offline.is_empty() {
            self.groups.remove(filter);
        }
    }

    /// Returns the number of memberships across all groups.
    pub(super) fn len(&self) -> usize {
        let groups = self.groups.values();
        groups
            .map(|group| group.connected.len().saturating_add(group.offline.len()))
            .sum()
    }

    /// Returns each group with its members, the connected ones first.
    pub(super) fn groups(
        &self,
    ) -> impl Iterator<Item = (&TopicFilter, impl Iterator<Item = &ClientId>)> {
        let groups = self.groups.iter();
        groups.map(|(filter, group)| (filter, group.connected.iter().chain(&group.offline)))
    }

    pub(super) fn has_members(&self, filter: &TopicFilter) -> bool {
        self.groups.contains_key(filter)
    }

    /// Returns the next member to try in this `rotation`, after `tried` unsuccessful attempts.
    fn candidate(&self, copy: &SharedCopy<'_>, rotation: u64, tried: usize) -> Option<&ClientId> {
        let group = self.groups.get(&**copy.share)?;
        let (list, place) = match tried.checked_sub(group.connected.len()) {
            None => (&group.connected, tried),
            Some(place) => (&group.offline, place),
        };
        if place >= list.len() {
            return None;
        }
        let first = match copy.affinity {
            Some(affinity) => affinity.choose(list.iter().map(ClientId::as_str)),
            None => router::choose(list.len(), rotation),
        };
        let at = first?.saturating_add(place);
        list.get(at.checked_rem(list.len())?)
    }
}

impl Machine {
    /// Delivers a message to one member in this shard. The publisher's node awaits the response.
    pub(super) fn publish_shared(
        &mut self,
        publish: PublishShared,
        effects: &mut Vec<Effect>,
    ) -> Response {
        let PublishShared {
            client_id,
            epoch,
            filter,
            message,
            expires_in_ms,
        } = publish;
        let (client_id, message) = (&client_id, &message);
        if epoch.is_some_and(|epoch| self.is_stale_publisher(client_id, epoch)) {
            return Response::Refused(Refusal::StaleEpoch);
        }
        let none = Response::Published {
            matched: 0,
            rejected: false,
        };
        if message.qos == Qos::AtMostOnce
            || !(self.is_lending() || self.shared.has_members(&filter))
        {
            return none;
        }
        let expires_at = match expires_in_ms {
            None => self.expiry_of(message),
            left_ms => self.expiry_in(left_ms),
        };
        let body = self.begin_body(message, expires_at, None, Referrers::Any);
        let copy = SharedCopy {
            affinity: self.strategies.affinity(&filter, client_id, &message.topic),
            share: &Arc::new(filter),
            body: body.reference,
            qos: message.qos,
            retain: message.retain,
        };
        let reach = if self.is_lending() && !self.is_lender() {
            // The publisher's node does not know yet that shard 0 has the queue.
            self.forward_shared(
                client_id,
                &body,
                Arc::clone(copy.share),
                OutboxTarget::Shard(ShardId::ZERO),
                effects,
            );
            SharedReach::Delivered
        } else {
            self.deliver_shared(&copy, effects)
        };
        self.finish_body(&body);
        match reach {
            SharedReach::NoMember => none,
            SharedReach::Delivered => Response::Published {
                matched: 1,
                rejected: false,
            },
            SharedReach::Full => Response::Published {
                matched: 1,
                rejected: true,
            },
        }
    }

    /// Delivers a message to one member in this shard, and returns false if there is none. If all
    /// queues are full, the message is dropped and counted, because the publisher cannot be
    /// notified.
    pub(super) fn deliver_shared_or_drop(
        &mut self,
        copy: &SharedCopy<'_>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        match self.deliver_shared(copy, effects) {
            SharedReach::NoMember => return false,
            SharedReach::Delivered => {}
            SharedReach::Full => {
                let cause = DropCause::QueueFullNewest;
                effects.push(Effect::Dropped { cause });
            }
        }
        true
    }

    fn deliver_shared(&mut self, copy: &SharedCopy<'_>, effects: &mut Vec<Effect>) -> SharedReach {
        if self.is_lender() {
            let job = Job {
                body: copy.body,
                qos: copy.qos,
                retain: copy.retain,
                key: copy.affinity.map(key_of),
            };
            return self.queue_job(copy.share, job, Bounded::Yes, effects);
        }
        let rotation = self.next_rotation;
        self.next_rotation = rotation.wrapping_add(1);
        let mut reach = SharedReach::NoMember;
        let mut last_full = None;
        let best = self.least_loaded(copy, rotation);
        for tried in once(best).chain((0..ATTEMPTS_MAX).filter(|tried| *tried != best)) {
            let Some(member) = self.shared.candidate(copy, rotation, tried) else {
                break;
            };
            let member = member.clone();
            let Some(delivery) = self.shared_delivery(&member, copy) else {
                continue;
            };
            match self.offer(&member, delivery, true, effects) {
                Offered::NoSession => {}
                Offered::Taken | Offered::Dropped => return SharedReach::Delivered,
                Offered::Full => {
                    reach = SharedReach::Full;
                    last_full = Some(member);
                }
            }
        }
        // Report only the last full queue.
        if let Some(member) = last_full {
            effects.push(self.queue_full(&member, self.bodies.topic(copy.body.id)));
        }
        reach
    }

    /// Returns the candidate to try first. With round robin, that is the next connected member that
    /// can take the message immediately or, failing that, the one with the shortest queue.
    fn least_loaded(&self, copy: &SharedCopy<'_>, rotation: u64) -> usize {
        let group = self.shared.groups.get(&**copy.share);
        let connected = group.map_or(0, |group| group.connected.len());
        if copy.affinity.is_some() || connected < 2 || !self.maintains_queues() {
            return 0;
        }
        let mut best = (u64::MAX, 0);
        for tried in 0..connected.min(COMPARED_MAX) {
            let member = self.shared.candidate(copy, rotation, tried);
            let Some(record) = member.and_then(|member| self.sessions.get(member)) else {
                continue;
            };
            let queued = record.queue_len();
            if queued == 0
                && record
                    .session
                    .as_deref()
                    .is_some_and(Session::has_window_capacity)
            {
                return tried;
            }
            best = best.min((queued, tried));
        }
        best.1
    }

    /// Builds a member's copy, with only its own identifier [MQTT-3.3.4-3] and its granted QoS
    /// [MQTT-4.8.2-3]. Returns `None` if the member does not use the durable plane.
    fn shared_delivery(&self, member: &ClientId, copy: &SharedCopy<'_>) -> Option<Delivery> {
        let subscription = self.session(member)?.subscription(copy.share)?;
        let qos = effective_qos(copy.qos, subscription.options.qos);
        let identifier = subscription
            .identifier
            .or_else(|| stored_affinity(member, copy.affinity?));
        (qos != Qos::AtMostOnce).then(|| Delivery {
            body: Body::Stored(copy.body),
            qos,
            retain: subscription.options.retain_as_published && copy.retain,
            identifiers: identifier.into_iter().collect(),
            share: Some(Arc::clone(copy.share)),
        })
    }
}
