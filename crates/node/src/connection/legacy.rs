//! Below cluster version 8: a member of shared subscriptions reports each message's outcome to the
//! node that holds the message, when the client acknowledges it or disconnects (section 4.8.2).

use std::collections::BTreeMap;
use std::sync::Arc;

use session::{Body, Input, Output};

use crate::base::clock;
use crate::base::proto::SharedOutcomeKind;
use crate::connection::Connection;
use crate::connection::deliver::at_most_once;
use crate::connection::end::End;
use crate::connection::session_store::SessionStore;
use crate::delivery::incarnation::Destination;
use crate::delivery::mailbox::{Mail, SharedDelivery};
use crate::delivery::shared::SharedOrigin;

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
                self.inform_sender(at_most_once(delivery));
                self.settle_shared(origin);
                return Ok(());
            }
        };
        let id = delivery.body.id();
        let mut outputs = Vec::new();
        session.apply(
            clock::timestamp(),
            Input::Deliver(delivery.clone()),
            &mut outputs,
        );
        if is_accepted(&outputs, id) {
            self.unsettled_shared.insert(id, origin);
            self.apply_outputs(&mut outputs)?;
            return self.send_due(None);
        }
        // Sent at QoS 0, expired, or the queue is full. In the last case another member may have
        // capacity.
        let is_full =
            |output: &Output| matches!(output, Output::Rejected | Output::DisconnectQueueFull);
        if outputs.iter().any(is_full) {
            self.give_back(
                vec![SharedDelivery { delivery, origin }],
                SharedOutcomeKind::Full,
            );
        } else {
            self.settle_shared(origin);
        }
        // Older messages may have expired or been dropped for this one.
        outputs.retain(|output| !is_full(output));
        self.apply_outputs(&mut outputs)
    }

    fn settle_shared(&self, origin: SharedOrigin) {
        self.mailbox.member.remove_unsettled();
        self.local.report_shared(origin, SharedOutcomeKind::Done);
    }

    /// Returns messages that this member will not send, so that other members get them.
    pub(super) fn give_back(&self, returned: Vec<SharedDelivery>, outcome: SharedOutcomeKind) {
        for _ in &returned {
            self.mailbox.member.remove_unsettled();
        }
        self.local
            .return_shared(&self.client.client_id, returned, outcome);
    }

    /// Returns a test for the unsent messages that this member may give up while it is connected.
    ///
    /// It normally keeps those that are not stored, which the failure of their holder could lose on
    /// their way. But if it waits for a full group, its backlog may be what it waits for. This node
    /// cannot fail without the member; another holder is risked only to end a stall.
    fn may_return(&self) -> impl Fn(&SharedOrigin) -> bool + use<> {
        let waits = matches!(self.gate.waits_for, Some(Destination::Shared(_)));
        let is_due = self.mailbox.member.is_remote_return_due();
        let draining = self.broker.reports.draining(self.broker.lease.duration());
        let (broker, here) = (Arc::clone(&self.broker), self.local.id);
        move |origin| {
            let (peers, node) = (&broker.reachability, origin.holder.node);
            let is_serving =
                || peers.reaches(node) && !peers.is_failing(node) && !draining.contains(&node);
            origin.is_stored || (waits && (origin.holder == here || (is_due && is_serving())))
        }
    }

    /// Returns the unsent messages that [`Self::may_return`], if the node has found this member to be
    /// behind.
    pub(super) fn return_unsent_shared(&mut self) -> Result<(), End> {
        if !self.mailbox.member.must_return() {
            return Ok(());
        }
        self.mailbox.member.clear_return();
        let may_return = self.may_return();
        let mut returned = Vec::new();
        let mut outputs = Vec::new();
        if let SessionStore::Transient(session) = &mut self.session_store
            && self.unsettled_shared.values().any(&may_return)
        {
            let queued: Vec<_> = std::iter::from_fn(|| session.take_newest_queued()).collect();
            for (_, delivery) in queued.into_iter().rev() {
                let id = delivery.body.id();
                let origin = self
                    .unsettled_shared
                    .get(&id)
                    .filter(|_| delivery.share.is_some());
                // The session would drop an expired message without settling it.
                let is_expired = delivery.body.is_expired(self.now);
                if let Some(&origin) = origin.filter(|origin| may_return(origin) || is_expired) {
                    self.unsettled_shared.remove(&id);
                    returned.push(SharedDelivery { delivery, origin });
                } else {
                    session.apply(self.now, Input::Deliver(delivery), &mut outputs);
                }
            }
        }
        let is_returned =
            |piece: &Mail| matches!(piece, Mail::LiveShared(it) if may_return(&it.origin));
        returned.extend(
            self.extract_mail(is_returned)
                .into_iter()
                .filter_map(shared_of),
        );
        self.give_back(returned, SharedOutcomeKind::Returned);
        self.apply_outputs(&mut outputs)
    }

    /// Reports that the session has finished with a message.
    pub(super) fn shared_done(&mut self, body: u64) {
        if let Some(origin) = self.unsettled_shared.remove(&body) {
            self.gate.earned = self.gate.earned.map(|earned| earned.saturating_add(1));
            self.settle_shared(origin);
        }
    }

    /// Returns undelivered messages for other members when the connection ends. A QoS 2 message
    /// that the client may have received is not reassigned [MQTT-4.8.2-5].
    pub(super) fn return_shared(&mut self) {
        let mut outputs = Vec::new();
        if let SessionStore::Transient(session) = &mut self.session_store
            && !self.unsettled_shared.is_empty()
        {
            session.apply(clock::timestamp(), Input::End, &mut outputs);
        }
        let mut returned = Vec::new();
        for output in outputs {
            if let Output::Reassign { delivery, .. } = output
                && let Some(origin) = self.unsettled_shared.remove(&delivery.body.id())
            {
                returned.push(SharedDelivery { delivery, origin });
            }
        }
        for piece in self.extract_mail(|_| true) {
            self.retained.record_late_barrier(&piece);
            returned.extend(shared_of(piece));
        }
        self.give_back(returned, SharedOutcomeKind::Returned);
        for (_, origin) in std::mem::take(&mut self.unsettled_shared) {
            self.settle_shared(origin);
        }
    }
}

/// Discards mail that the connection will not process, except for a shared message.
pub(super) fn shared_of(mail: Mail) -> Option<SharedDelivery> {
    let Mail::LiveShared(shared) = mail else {
        return None;
    };
    Some(*shared)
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
