//! The local members of shared subscriptions, and the choice among them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use codec::{ClientId, TopicFilter};
use raft_store::ConnectionId;
use router::Affinity;
use session::{Body, Delivery};

use super::{LiveMessage, Registry};
use crate::delivery::mailbox::{LiveOutcome, Mailbox};
use crate::delivery::shared::ShareResult;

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
                is_hosted: member.service != super::Service::Transient,
                groups: live.shared.groups_of(id).cloned().collect(),
                mailbox: Arc::clone(&member.mailbox),
            })
        });
        members.collect()
    }

    /// Delivers a QoS 0 message to one connected member of a group. Never waits.
    pub(crate) fn deliver_shared(
        &self,
        filter: &Arc<TopicFilter>,
        live_message: &LiveMessage<'_>,
        affinity: Option<Affinity>,
    ) -> ShareResult {
        let rotation = self.rotation.fetch_add(1, Ordering::Relaxed);
        let live = self.live.read();
        let members = live.shared.members(filter);
        let first = match affinity {
            Some(affinity) => affinity.choose(members.iter().map(|(id, _)| id.0.to_be_bytes())),
            None => router::choose(members.len(), rotation),
        };
        let Some(first) = first else {
            return ShareResult::NoMember;
        };
        let mut body = None;
        let mut outcome = ShareResult::NoMember;
        let message = live_message.message;
        for (id, subscription) in members.iter().skip(first).chain(members.iter().take(first)) {
            let Some(connection) = live.connections.get(id) else {
                continue;
            };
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
                qos: message.qos,
                retain: subscription.options.retain_as_published && message.retain,
                identifiers: subscription.identifier.into_iter().collect(),
                share: Some(Arc::clone(filter)),
            };
            match connection
                .mailbox
                .push_live(delivery, subscription.options.qos, None)
            {
                LiveOutcome::Taken | LiveOutcome::Lagging => return ShareResult::Placed,
                LiveOutcome::Full(_) => outcome = ShareResult::Full,
            }
        }
        outcome
    }
}
