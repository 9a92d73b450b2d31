//! Below cluster version 8: a QoS 1 or 2 message for a member with a clean session is *held* by the node
//! that has sent it, until the member has acknowledged it. If the member or its node goes away first, the
//! message is offered to another target (decision 0017).

mod balance;
pub(crate) mod held;
mod returns;

use std::sync::Arc;

use codec::Qos;
use raft_store::{Incarnation, NodeId, Refusal};
use router::Affinity;

use self::held::HeldItem;
use super::{ShareResult, SharedMessage, SharedTaken, notify};
use crate::base::proto::SharedOutcomeKind;
use crate::delivery::incarnation::{IncarnationId, LocalIncarnation};
use crate::delivery::registry::LiveMessage;
use crate::metrics::causes::LossCause;
use crate::metrics::count;

/// Identifies a held message to the node where its member is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SharedOrigin {
    /// The incarnation that holds it.
    pub(crate) holder: IncarnationId,
    /// The message's number at its holder.
    pub(crate) number: u64,
    /// Whether an outbox keeps the message. Otherwise, only the holder and the member have it.
    pub(crate) is_stored: bool,
}

impl LocalIncarnation {
    /// Holds a message, and offers it to the local connections. Returns it if none accepts it.
    pub(super) fn hold_here(
        &self,
        mut shared: SharedMessage,
        live_message: &LiveMessage<'_>,
        affinity: Option<Affinity>,
    ) -> Option<SharedMessage> {
        let filter = Arc::clone(&shared.filter);
        let is_stored = shared.unclaimed.is_some();
        let number = {
            // Hold the message before delivering it: the member may respond before this thread
            // continues.
            let mut held = self.held.lock();
            let number = held.next_number();
            shared.tried.shrink_to_fit();
            let at = self.id;
            held.insert(number, HeldItem { shared, at });
            number
        };
        let origin = SharedOrigin {
            holder: self.id,
            number,
            is_stored,
        };
        let taken = self
            .registry
            .deliver_shared(&filter, live_message, Some(origin), affinity);
        match taken {
            SharedTaken::Placed => {
                self.record_placed(number, self.id);
                None
            }
            SharedTaken::NoMember => self.held.take(number, self.id),
            SharedTaken::Full => {
                let mut back = self.held.take(number, self.id)?;
                back.full = true;
                Some(back)
            }
        }
    }

    fn record_placed(&self, number: u64, at: IncarnationId) {
        let waiter = {
            let mut held = self.held.lock();
            held.confirm(number, at).and_then(SharedMessage::placed)
        };
        notify(waiter, ShareResult::Placed);
    }

    /// Handles the outcome that a node reports for a held message.
    pub(crate) fn on_shared(
        self: &Arc<Self>,
        number: u64,
        at: IncarnationId,
        kind: SharedOutcomeKind,
    ) {
        if kind == SharedOutcomeKind::Placed {
            return self.record_placed(number, at);
        }
        let Some(mut shared) = self.held.take(number, at) else {
            return;
        };
        match kind {
            SharedOutcomeKind::Placed | SharedOutcomeKind::Done => {
                return shared.finish(ShareResult::Placed);
            }
            SharedOutcomeKind::Refused => {
                return shared.finish(ShareResult::Refused(Refusal::StaleEpoch));
            }
            SharedOutcomeKind::Unspecified | SharedOutcomeKind::NoMember => {}
            SharedOutcomeKind::Full => shared.full = true,
            SharedOutcomeKind::Returned => return self.share_elsewhere(shared, at.node),
        }
        self.share_again(shared);
    }

    /// Reassigns the messages held for an incarnation that has ended. A QoS 2 message may already
    /// have been sent to a member there, so it must not go to another one [MQTT-4.8.2-5].
    pub(crate) fn on_shared_incarnation_ended(self: &Arc<Self>, node: NodeId, ended: Incarnation) {
        let back = self.held.lock().take_all(node, ended);
        self.held.drained.notify_waiters();
        for mut shared in back {
            if shared.message.qos == Qos::ExactlyOnce {
                count::dropped(LossCause::SessionEnded);
                shared.finish(ShareResult::Placed);
                continue;
            }
            shared.tried.clear();
            self.share_again(shared);
        }
    }

    /// Reports the local outcome of a message to the incarnation that holds it.
    pub(crate) fn report_shared(self: &Arc<Self>, origin: SharedOrigin, kind: SharedOutcomeKind) {
        if origin.holder.node == self.id.node {
            if origin.holder == self.id {
                self.on_shared(origin.number, self.id, kind);
            }
            return;
        }
        let Some(link) = self.links.get(&origin.holder.node) else {
            return;
        };
        link.send(origin.outcome(kind), OUTCOME_BYTES, None);
    }
}

/// Size that an outcome report counts as in a peer's queue.
const OUTCOME_BYTES: usize = 32;
