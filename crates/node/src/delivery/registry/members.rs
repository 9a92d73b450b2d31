//! The local members of shared subscriptions, and the choice among them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use codec::{ClientId, TopicFilter};
use raft_store::ConnectionId;
use router::Affinity;
use session::{Body, Delivery, effective_qos};

use super::{LiveMessage, Registry};
use crate::delivery::mailbox::{LiveOutcome, Mailbox, SharedDelivery};
use crate::delivery::member_load::{MemberLoad, lead_max};
use crate::delivery::shared::{SharedOrigin, SharedTaken};

/// The number of members whose loads are compared for a message.
const COMPARED_MAX: usize = 16;

/// A connection that is a member of shared subscriptions.
#[derive(Debug)]
pub(crate) struct LocalMember {
    pub(crate) connection: ConnectionId,
    pub(crate) client_id: ClientId,
    pub(crate) is_hosted: bool,
    pub(crate) groups: Vec<Arc<TopicFilter>>,
    pub(crate) mailbox: Arc<Mailbox>,
}

impl Registry {
    /// Returns the connections that are members of a group.
    pub(crate) fn shared_members(&self) -> Vec<LocalMember> {
        let live = self.live.read();
        let members = live.shared.all_members().filter_map(|id| {
            let member = live.connections.get(id)?;
            Some(LocalMember {
                connection: *id,
                client_id: member.client_id.clone(),
                is_hosted: member.hosted,
                groups: live.shared.groups_of(id).cloned().collect(),
                mailbox: Arc::clone(&member.mailbox),
            })
        });
        members.collect()
    }

    /// Delivers a message to one connected member of a group. Never waits.
    pub(crate) fn deliver_shared(
        &self,
        filter: &Arc<TopicFilter>,
        live_message: &LiveMessage<'_>,
        origin: Option<SharedOrigin>,
        affinity: Option<Affinity>,
    ) -> SharedTaken {
        let rotation = self.rotation.fetch_add(1, Ordering::Relaxed);
        let live = self.live.read();
        let members = live.shared.members(filter);
        let first = match affinity {
            Some(affinity) => affinity.choose(members.iter().map(|(id, _)| id.0.to_be_bytes())),
            None => router::choose(members.len(), rotation),
        };
        let Some(first) = first else {
            return SharedTaken::NoMember;
        };
        let mut body = None;
        let mut outcome = SharedTaken::NoMember;
        let message = live_message.message;
        let candidates = || {
            let rotated = members.iter().skip(first).chain(members.iter().take(first));
            let rotated = rotated.filter_map(|(id, it)| Some((live.connections.get(id)?, it)));
            rotated.filter(|(member, it)| member.takes_shared(message.qos, it.options.qos))
        };
        let loads = candidates().map(|(member, _)| &member.mailbox.member);
        let skipped = if origin.is_some() {
            best_member(loads, affinity.is_some(), lead_max(message.size()))
        } else {
            0
        };
        // Try each member once, starting with the best one.
        for (connection, subscription) in
            candidates().skip(skipped).chain(candidates().take(skipped))
        {
            let body = body.get_or_insert_with(|| {
                let budget = &connection.mailbox.pressure().budget;
                Body::Here(Arc::new(live_message.stored(
                    rotation.saturating_add(1),
                    0,
                    budget,
                )))
            });
            let delivery = Delivery {
                body: body.clone(),
                qos: effective_qos(message.qos, subscription.options.qos),
                retain: subscription.options.retain_as_published && message.retain,
                identifiers: subscription.identifier.into_iter().collect(),
                share: Some(Arc::clone(filter)),
            };
            let pushed = match origin {
                Some(origin) => {
                    let shared = SharedDelivery { delivery, origin };
                    connection.mailbox.push_shared(shared)
                }
                None => connection
                    .mailbox
                    .push_live(delivery, subscription.options.qos, None),
            };
            match pushed {
                LiveOutcome::Taken | LiveOutcome::Lagging => return SharedTaken::Placed,
                LiveOutcome::Full(_) => outcome = SharedTaken::Full,
            }
        }
        outcome
    }
}

/// Returns the position of the first member that keeps up or, failing that, of the least loaded one. A
/// sticky member is passed over only if it is stalled.
fn best_member<'a>(
    loads: impl Iterator<Item = &'a MemberLoad>,
    is_sticky: bool,
    lead: u64,
) -> usize {
    let mut best = (true, u64::MAX, 0);
    for (position, load) in loads.take(COMPARED_MAX).enumerate() {
        let (is_stalled, unsettled) = (load.is_stalled(), load.unsettled());
        if !is_stalled && (is_sticky || unsettled <= lead) {
            return position;
        }
        best = best.min((is_stalled, unsettled, position));
    }
    best.2
}
