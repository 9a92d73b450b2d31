//! Withholds the backlog of a persistent session that an ACL change has denied, so that undoing the
//! change within `auth.acl_grace` restores it.
//!
//! A withheld message stays in flight in its shard, and is neither sent nor acknowledged. It
//! therefore survives a reconnect or a failover, after which the next connection withholds it
//! again. So that it does not block allowed messages, the connection widens the shard's window, and
//! enforces the original window itself.

use std::collections::{BTreeMap, BTreeSet};

use codec::{PacketId, Qos, TopicName};
use raft_store::Acknowledgement;
use session::{Body, Delivery, DropCause, Resend};
use tokio::time::Instant;

use crate::access::acl::{EarlierRights, Withholding};
use crate::connection::Connection;
use crate::connection::client::Client;
use crate::connection::session_store::{HostedSession, SessionStore};
use crate::metrics::causes::LossCause;
use crate::metrics::count;

mod blocked;

use blocked::QueueSearch;

/// The most by which the window is widened. Beyond it, allowed messages wait for withheld ones.
const EXTRA_WINDOW_MAX: usize = 32_768;
/// The most by which the window is widened in one step, which bounds the work of a log entry.
const STEP_MAX: usize = 2_048;

/// The state of a connection whose backlog may be withheld.
#[derive(Debug, Default)]
pub(super) struct Withheld {
    /// Deliveries before this position were queued before the client's rights last changed, or
    /// before it connected.
    backlog_end: u64,
    /// What the client was allowed to receive recently. Compiled on first use.
    earlier: Option<EarlierRights>,
    messages: BTreeMap<PacketId, WithheldMessage>,
    /// The end of the grace period of each of `messages`.
    deadlines: BTreeSet<(Instant, PacketId)>,
    /// By how much the shard's window was widened for `messages`.
    pub(super) extra_window: usize,
    /// The number of `messages` that are withheld without a known change.
    assumed: usize,
    search: QueueSearch,
}

#[derive(Debug)]
struct WithheldMessage {
    position: u64,
    delivery: Delivery,
    topic: TopicName,
    until: Instant,
    /// Whether no known ACL allowed the message.
    is_assumed: bool,
}

impl Withheld {
    fn remove(&mut self, packet_id: PacketId) -> Option<WithheldMessage> {
        let message = self.messages.remove(&packet_id)?;
        self.deadlines.remove(&(message.until, packet_id));
        self.assumed = self.assumed.saturating_sub(usize::from(message.is_assumed));
        Some(message)
    }

    fn earlier(&mut self, client: &Client) -> &EarlierRights {
        self.earlier.get_or_insert_with(|| {
            let subject = client.principal.subject(client.client_id.as_str());
            client.policy.history.rights(subject, client.policy.grace)
        })
    }

    pub(super) fn has_messages(&self) -> bool {
        !self.messages.is_empty()
    }

    /// Forgets a message that the client acknowledges, having received it on an earlier connection.
    pub(super) fn acknowledged(&mut self, acknowledgement: Acknowledgement) {
        let (packet_id, qos) = match acknowledgement {
            Acknowledgement::Puback(id) => (id, Qos::AtLeastOnce),
            Acknowledgement::Pubrec(id, _) => (id, Qos::ExactlyOnce),
            Acknowledgement::Pubcomp(_) => return,
        };
        if self
            .messages
            .get(&packet_id)
            .is_some_and(|message| message.delivery.qos == qos)
        {
            self.remove(packet_id);
        }
    }

    /// Returns the extra window that lets allowed messages pass the withheld ones. It runs ahead of
    /// their number, so that a long backlog takes few log entries.
    pub(super) fn wanted_extra_window(&self) -> usize {
        let withheld = self.messages.len();
        if withheld > 0 && withheld <= self.extra_window {
            return self.extra_window;
        }
        withheld
            .saturating_add(withheld.min(STEP_MAX))
            .min(EXTRA_WINDOW_MAX)
    }
}

impl Connection {
    /// Treats everything that the session has now as its backlog, if an ACL change may deny it.
    pub(super) fn mark_backlog(&mut self) {
        let policy = &self.client.policy;
        let SessionStore::Hosted(hosted) = &mut self.session_store else {
            return;
        };
        if let Some(withheld) = &mut hosted.withheld {
            withheld.earlier = None;
            withheld.search = QueueSearch::default();
        }
        if !self.client.rights.are_limited() || !policy.history.has_changed_within(policy.grace) {
            return;
        }
        let shard = self.broker.shards.shard(self.client.shard);
        let client_id = &self.client.client_id;
        let end =
            shard.and_then(|shard| shard.with_machine(|machine| machine.next_position(client_id)));
        let withheld = hosted.withheld.get_or_insert_default();
        withheld.backlog_end = end.unwrap_or(u64::MAX);
    }

    /// Withholds a denied message. Returns `false` if it is to be dropped instead.
    pub(super) fn withhold(
        &mut self,
        position: u64,
        packet_id: PacketId,
        delivery: &Delivery,
        topic: &TopicName,
    ) -> bool {
        let SessionStore::Hosted(hosted) = &mut self.session_store else {
            return false;
        };
        let withheld = hosted.withheld.as_deref_mut();
        let Some(withheld) = withheld.filter(|withheld| position < withheld.backlog_end) else {
            return false;
        };
        let client = &self.client;
        let (until, is_assumed) = match withheld.earlier(client).withholding(topic) {
            Some(Withholding::Allowed { until }) => (until, false),
            Some(Withholding::Unknown { until }) if !withheld.would_block(position) => {
                (until, true)
            }
            Some(Withholding::Unknown { .. }) | None => return false,
        };
        let message = WithheldMessage {
            position,
            delivery: by_reference(delivery),
            topic: topic.detached(),
            until,
            is_assumed,
        };
        withheld.assumed = withheld.assumed.saturating_add(usize::from(is_assumed));
        let is_first = !withheld.has_messages();
        withheld.messages.insert(packet_id, message);
        withheld.deadlines.insert((until, packet_id));
        hosted.pace(self.owed.packet_ids());
        if is_first {
            tracing::info!(
                client_id = client.client_id.as_str(),
                "withholding queued messages denied by an ACL change"
            );
        }
        hosted.resent.remove(&packet_id);
        count::withheld();
        true
    }

    /// Queues the withheld messages that are allowed again, ahead of all later ones (G4).
    pub(super) fn restore_withheld(&mut self) {
        let SessionStore::Hosted(HostedSession {
            withheld: Some(withheld),
            resend,
            ..
        }) = &mut self.session_store
        else {
            return;
        };
        let allowed = withheld.messages.iter();
        let allowed = allowed.filter(|(_, message)| self.client.rights.may_receive(&message.topic));
        let allowed: Vec<PacketId> = allowed.map(|(packet_id, _)| *packet_id).collect();
        for packet_id in allowed {
            if let Some(WithheldMessage {
                position, delivery, ..
            }) = withheld.remove(packet_id)
            {
                resend.push_back(Resend::Publish {
                    position,
                    packet_id,
                    delivery,
                });
                count::restored();
            }
        }
        resend
            .make_contiguous()
            .sort_by_key(|waiting| match waiting {
                Resend::Pubrel { .. } => 0,
                Resend::Publish { position, .. } => *position,
            });
    }

    /// Returns when [`Self::advance_withheld`] or [`Self::review_lookahead`] is next due.
    pub(super) fn window_review_at(&self) -> Option<Instant> {
        let SessionStore::Hosted(hosted) = &self.session_store else {
            return None;
        };
        let for_withheld = hosted.withheld.as_ref().and_then(|withheld| {
            let (until, _) = *withheld.deadlines.first()?;
            Some(withheld.search.resume_at.map_or(until, |at| at.min(until)))
        });
        for_withheld
            .into_iter()
            .chain(hosted.lookahead.review_at())
            .min()
    }

    /// Sends restored messages, drops those whose grace period has ended, and adjusts the window.
    /// Requires the lease and the current policy.
    pub(super) fn advance_withheld(&mut self) {
        if !self.session_store.is_paced() {
            return;
        }
        self.resend_in_flight();
        while let Some((packet_id, message)) = self.take_overdue() {
            self.client.message_dropped(&message.topic, LossCause::Acl);
            self.complete_dropped(message.position, packet_id, message.delivery.qos);
        }
        self.adjust_window();
        self.unblock_window();
    }

    fn take_overdue(&mut self) -> Option<(PacketId, WithheldMessage)> {
        let SessionStore::Hosted(hosted) = &mut self.session_store else {
            return None;
        };
        let withheld = hosted.withheld.as_mut()?;
        let (_, packet_id) = *withheld
            .deadlines
            .first()
            .filter(|(until, _)| *until <= self.arrived)?;
        Some((packet_id, withheld.remove(packet_id)?))
    }

    /// Drops a message that has expired before it was sent, and returns whether it has
    /// [MQTT-3.3.2-5].
    pub(super) fn drop_if_expired(
        &mut self,
        position: u64,
        packet_id: PacketId,
        delivery: &Delivery,
    ) -> bool {
        let is_expired = delivery.body.expires_at().is_some()
            && delivery.body.is_expired(self.shard_time())
            && self.is_unsent(position, delivery);
        if is_expired {
            count::dropped_by_session(DropCause::Expired);
            self.complete_dropped(position, packet_id, delivery.qos);
        }
        is_expired
    }

    /// Returns whether a message counts as never sent. An earlier connection is assumed to have
    /// sent it [MQTT-4.4.0-1], unless a recent ACL denied it.
    fn is_unsent(&mut self, position: u64, delivery: &Delivery) -> bool {
        let stored = self.content(&delivery.body);
        let (SessionStore::Hosted(hosted), Some(stored)) = (&mut self.session_store, stored) else {
            return false;
        };
        position > hosted.resumed_position || {
            let withheld = hosted.withheld.get_or_insert_default();
            withheld.earlier(&self.client).denied(&stored.message.topic)
        }
    }
}

/// Returns a copy that does not keep the message in memory.
pub(super) fn by_reference(delivery: &Delivery) -> Delivery {
    Delivery {
        body: Body::Stored(delivery.body.reference()),
        ..delivery.clone()
    }
}
