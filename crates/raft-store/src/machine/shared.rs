//! PURE. Shared subscriptions: the persistent members in this shard, and the way of a message to its
//! group (section 4.8.2). Members granted QoS 0 are not listed, because their connections borrow for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use codec::{ClientId, Qos, TopicFilter};
use router::Affinity;
use session::group::Job;
use session::{BodyRef, DropCause};

use super::Machine;
use super::bodies::{NewBody, Referrers};
use super::groups::key_of;
use super::lending::Bounded;
use crate::model::command::{Effect, OutboxTarget, PublishShared, Refusal, Response};
use crate::model::ids::ShardId;
use crate::model::lending::is_every_group;

/// The members of all shared subscriptions in this shard. Derived from the sessions.
#[derive(Debug, Default)]
pub(super) struct SharedMembers {
    pub(super) groups: BTreeMap<TopicFilter, Group>,
}

/// The members of one shared subscription. Each list is sorted.
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) connected: Vec<ClientId>,
    pub(super) offline: Vec<ClientId>,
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
}

impl Machine {
    /// Takes a message for a group. The publisher's node awaits the response.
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
        if self.is_lender() && is_every_group(&filter) {
            let reached = self.deliver_job(client_id, &body, effects);
            self.finish_body(&body);
            return reached.response();
        }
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

    /// Queues a job whose publisher cannot be notified for each matching group, or counts it as dropped.
    /// Returns the number of its fan-out if steps must deliver it.
    pub(super) fn deliver_job_or_drop(
        &mut self,
        publisher: &ClientId,
        body: &NewBody,
        effects: &mut Vec<Effect>,
    ) -> Option<u64> {
        let reached = self.deliver_job(publisher, body, effects);
        if reached.matched == 0 && reached.deferred.is_none() {
            effects.push(Effect::Dropped {
                cause: DropCause::NoMember,
            });
        }
        reached.deferred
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
        self.assign_shared(copy, effects)
    }
}
