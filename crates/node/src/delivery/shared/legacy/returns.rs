//! Passes on the messages that a member gives up, even if their holder has ended.
//!
//! A holder ends with its node, long before a busy member has worked through its messages. The
//! member's node then has the only copy, and becomes the holder. It also does so while the holder
//! drains, which therefore can wait for every message that was returned to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use codec::{ClientId, Qos};
use raft_store::NodeId;
use session::Body;

use super::{OUTCOME_BYTES, SharedMessage, SharedOrigin};
use crate::base::proto::live_item::Kind as ItemKind;
use crate::base::proto::{SharedOutcome, SharedOutcomeKind};
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::mailbox::SharedDelivery;
use crate::metrics::causes::LossCause;
use crate::metrics::count;

impl SharedOrigin {
    /// Returns the item that reports the message's outcome to its holder.
    pub(super) fn outcome(self, kind: SharedOutcomeKind) -> ItemKind {
        ItemKind::SharedOutcome(SharedOutcome {
            incarnation: self.holder.incarnation.0,
            number: self.number,
            kind: kind.into(),
        })
    }
}

impl LocalIncarnation {
    /// Reports the messages that `member` will not send to their holders, which offer them to other
    /// members. Never waits.
    pub(crate) fn return_shared(
        self: &Arc<Self>,
        member: &ClientId,
        returned: Vec<SharedDelivery>,
        kind: SharedOutcomeKind,
    ) {
        let mut unconfirmed: BTreeMap<NodeId, Vec<SharedDelivery>> = BTreeMap::new();
        for shared in returned {
            let origin = shared.origin;
            if origin.is_stored || origin.holder == self.id {
                self.report_shared(origin, kind);
            } else if self.return_to_peer(origin, kind) {
                unconfirmed
                    .entry(origin.holder.node)
                    .or_default()
                    .push(shared);
            } else {
                self.adopt(member, shared);
                self.report_shared(origin, SharedOutcomeKind::Done);
            }
        }
        for (holder, reported) in unconfirmed {
            let kept = Arc::clone(self).keep_until_received(member.clone(), holder, reported);
            self.spawn_until_ended(kept);
        }
    }

    /// Returns whether every message that this incarnation is passing on has reached a member or a
    /// shard, so that none is lost if it ends now.
    pub(crate) fn has_passed_on_shared(&self) -> bool {
        let is_idle = |shard| self.proposer(shard).is_none_or(|it| it.is_idle());
        let is_sent = self.links.all().values().all(|link| link.is_empty());
        is_sent && self.shards().all(is_idle) && self.held.lock().is_confirmed()
    }

    /// Returns whether a member could still return a message that only this incarnation would pass on.
    pub(crate) fn holds_shared(&self) -> bool {
        !self.held.lock().is_empty()
    }

    /// Returns false, and sends nothing, if the holder is draining or has ended.
    fn return_to_peer(&self, origin: SharedOrigin, kind: SharedOutcomeKind) -> bool {
        let (link, to) = (
            self.links.get(&origin.holder.node),
            origin.holder.incarnation,
        );
        link.and_then(|link| link.send_return(to, origin.outcome(kind), OUTCOME_BYTES))
            .is_some()
    }

    /// Keeps messages until their holder has received the reports. It may have failed already, without
    /// having been declared down.
    async fn keep_until_received(
        self: Arc<Self>,
        member: ClientId,
        holder: NodeId,
        reported: Vec<SharedDelivery>,
    ) {
        if let Some(link) = self.links.get(&holder)
            && let Some(sent) = link.newest()
        {
            link.received(sent).await;
        }
        for shared in reported {
            if !self.has_holder_ended(shared.origin) {
                continue;
            }
            match &shared.delivery.body {
                // The holder may have passed it on before it ended [MQTT-4.8.2-5].
                Body::Here(stored) if stored.message.qos == Qos::ExactlyOnce => {
                    count::dropped(LossCause::SessionEnded);
                }
                Body::Here(_) | Body::Stored(_) => self.adopt(&member, shared),
            }
        }
    }

    fn has_holder_ended(&self, origin: SharedOrigin) -> bool {
        let link = self.links.get(&origin.holder.node);
        link.is_none_or(|link| link.has_ended(origin.holder.incarnation))
    }

    /// Offers a message to the group as its new holder.
    fn adopt(self: &Arc<Self>, member: &ClientId, shared: SharedDelivery) {
        let (Body::Here(stored), Some(filter)) = (shared.delivery.body, shared.delivery.share)
        else {
            return;
        };
        if self.ended.is_cancelled() {
            return count::dropped(LossCause::SessionEnded);
        }
        let (message, expires_at) = (stored.message.clone(), stored.expires_at);
        self.share_again(SharedMessage::owned(
            member.clone(),
            filter,
            message,
            expires_at,
        ));
    }
}
