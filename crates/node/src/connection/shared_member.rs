//! A connection as a member of shared subscriptions. It reports each message's outcome to the node
//! that holds the message, when the client acknowledges it or disconnects (section 4.8.2).

use std::collections::BTreeMap;

use session::{Body, Delivery, Input, Output};

use crate::base::clock;
use crate::base::proto::SharedOutcomeKind;
use crate::connection::Connection;
use crate::connection::end::End;
use crate::connection::session_store::SessionStore;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::mailbox::{Mail, SharedDelivery};
use crate::delivery::shared::SharedOrigin;
use std::sync::Arc;

/// Shared messages that a transient session has not yet settled, by body id.
pub(super) type UnsettledShared = BTreeMap<u64, SharedOrigin>;

impl Connection {
    /// Delivers a shared subscription message to this member.
    pub(super) fn on_live_shared(&mut self, shared: SharedDelivery) -> Result<(), End> {
        let SharedDelivery { delivery, origin } = shared;
        let session = match &mut self.session_store {
            SessionStore::Transient(session) => session,
            SessionStore::Hosted(_) => {
                // Only QoS 0 gets here: QoS 1 and 2 come from the session's shard.
                self.send_at_most_once(&delivery);
                self.settle_shared(origin, SharedOutcomeKind::Done);
                return Ok(());
            }
        };
        let id = delivery.body.id();
        let mut outputs = Vec::new();
        session.apply(clock::timestamp(), Input::Deliver(delivery), &mut outputs);
        if is_accepted(&outputs, id) {
            self.unsettled_shared.insert(id, origin);
            return self.apply_outputs(outputs);
        }
        // Sent at QoS 0, expired, or the queue is full. In the last case another member may have
        // capacity.
        let is_full =
            |output: &Output| matches!(output, Output::Rejected | Output::DisconnectQueueFull);
        if outputs.iter().any(is_full) {
            self.settle_shared(origin, SharedOutcomeKind::Full);
            return Ok(());
        }
        self.settle_shared(origin, SharedOutcomeKind::Done);
        self.apply_outputs(outputs)
    }

    fn settle_shared(&self, origin: SharedOrigin, outcome: SharedOutcomeKind) {
        self.mailbox.member.remove_unsettled();
        self.local.report_shared(origin, outcome);
    }

    /// Returns the messages that this member has not sent, if the node has found it to be behind.
    pub(super) fn return_unsent_shared(&mut self) -> Result<(), End> {
        if !self.mailbox.member.must_return() {
            return Ok(());
        }
        self.mailbox.member.clear_return();
        let SessionStore::Transient(session) = &mut self.session_store else {
            return Ok(());
        };
        let queued: Vec<_> = std::iter::from_fn(|| session.take_newest_queued()).collect();
        let (mut returned, mut outputs) = (Vec::new(), Vec::new());
        for (_, delivery) in queued.into_iter().rev() {
            if delivery.share.is_some() {
                returned.push(delivery);
            } else {
                session.apply(self.now, Input::Deliver(delivery), &mut outputs);
            }
        }
        for delivery in &returned {
            self.shared_returned(delivery);
        }
        for shared in self.take_shared_mail() {
            self.settle_shared(shared.origin, SharedOutcomeKind::Returned);
        }
        self.apply_outputs(outputs)
    }

    /// Reports that the session has finished with a message.
    pub(super) fn shared_done(&mut self, body: u64) {
        if let Some(origin) = self.unsettled_shared.remove(&body) {
            self.settle_shared(origin, SharedOutcomeKind::Done);
        }
    }

    /// Returns a message to its holder because the session ended before the client acknowledged it.
    pub(super) fn shared_returned(&mut self, delivery: &Delivery) {
        if let Some(origin) = self.unsettled_shared.remove(&delivery.body.id()) {
            self.settle_shared(origin, SharedOutcomeKind::Returned);
        }
    }

    /// Returns undelivered messages for other members when the connection ends. A QoS 2 message
    /// that the client may have received is not reassigned [MQTT-4.8.2-5].
    pub(super) fn return_shared(&mut self) {
        let mut mail = std::mem::take(&mut self.mail);
        self.mailbox.take(&mut mail);
        for piece in mail {
            self.outstanding = self.outstanding.saturating_sub(piece.completed_requests());
            self.retained.record_late_barrier(&piece);
            return_mail(&self.local, piece);
        }
        if self.unsettled_shared.is_empty() {
            return;
        }
        let mut outputs = Vec::new();
        if let SessionStore::Transient(session) = &mut self.session_store {
            session.apply(clock::timestamp(), Input::End, &mut outputs);
        }
        for output in outputs {
            if let Output::Reassign { delivery, .. } = output {
                self.shared_returned(&delivery);
            }
        }
        for (_, origin) in std::mem::take(&mut self.unsettled_shared) {
            self.settle_shared(origin, SharedOutcomeKind::Done);
        }
    }
}

/// Discards mail that the connection will not process, returning a shared message to its holder.
pub(super) fn return_mail(local: &Arc<LocalIncarnation>, mail: Mail) {
    if let Mail::LiveShared(shared) = mail {
        local.report_shared(shared.origin, SharedOutcomeKind::Returned);
    }
}

/// Returns whether the session keeps the delivery until it is acknowledged.
fn is_accepted(outputs: &[Output], id: u64) -> bool {
    outputs.iter().any(|output| match output {
        Output::Queued { .. } => true,
        Output::Send {
            position: Some(_),
            delivery,
            ..
        } => matches!(&delivery.body, Body::Here(stored) if stored.id == id),
        Output::Send { .. }
        | Output::SendPubrel { .. }
        | Output::Completed { .. }
        | Output::Released { .. }
        | Output::Reassign { .. }
        | Output::Dropped { .. }
        | Output::Rejected
        | Output::DisconnectQueueFull
        | Output::Received { .. }
        | Output::ReceiveMaximumExceeded
        | Output::PubrelAnswered { .. }
        | Output::Subscribed { .. }
        | Output::Unsubscribed { .. }
        | Output::Ended => false,
    })
}
