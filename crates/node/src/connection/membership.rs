//! A connection as a borrower of shared subscriptions (decision 0072). It borrows for a clean session, and
//! for the QoS 0 subscriptions of a hosted one, whose shard borrows for the others.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use codec::{Qos, TopicFilter};
use raft_store::{GroupCommand, Machine, Shard, ShardId};
use session::group::{Borrower, Loan, MemberId, Outcome, Status, grant_of, suspended};
use session::sender::Acknowledgement;
use session::{Body, Output, StoredMessage, Subscription};

use crate::cluster::visibility::wait_until_seen;
use crate::connection::Connection;
use crate::connection::deliver::at_most_once;
use crate::connection::end::End;
use crate::connection::session_store::SessionStore;
use crate::delivery::seen::Change;
use crate::metrics::causes::{CloseCause, LossCause};
use crate::metrics::count;

/// The window of a member whose loans are all at QoS 0, which Receive Maximum does not limit.
const WINDOW_AT_MOST_ONCE: u16 = 100;

/// The state of a connection that has had a shared subscription.
#[derive(Debug, Default)]
pub(super) struct Membership {
    /// `None` until the connection itself has had to borrow.
    borrower: Option<Borrower>,
    /// The subscriptions for which it does, including suspended ones.
    subscriptions: BTreeMap<TopicFilter, Subscription>,
    /// How many of them are at QoS 1 or 2.
    acknowledged_subscriptions: usize,
    /// What was last reported of the client.
    is_stalled: bool,
    /// The tag of the newest report, until shard 0 has applied it.
    unconfirmed: Option<u64>,
    /// The tag of the newest report with subscriptions, until shard 0 has applied it.
    unconfirmed_grants: Option<u64>,
    /// The SUBSCRIBEs that wait for that one, by tag.
    subscribes: Vec<(u64, Change)>,
}

fn status(is_stalled: bool) -> Status {
    match is_stalled {
        true => Status::Stalled,
        false => Status::Connected,
    }
}

fn is_acknowledged(subscription: Option<&Subscription>) -> bool {
    subscription.is_some_and(|it| it.options.qos != Qos::AtMostOnce)
}

impl Connection {
    fn borrower(&mut self) -> Option<&mut Borrower> {
        self.membership.as_mut()?.borrower.as_mut()
    }

    /// Reports the changes of those filters that are shared subscriptions.
    pub(super) fn review_membership_for<'a>(
        &mut self,
        changed: impl Iterator<Item = &'a TopicFilter>,
    ) {
        let mut changed = changed.filter(|it| suspended::names_group(it)).peekable();
        if changed.peek().is_none() {
            return;
        }
        let is_hosted = matches!(self.session_store, SessionStore::Hosted(_));
        let (registry, connection) = (&self.local.registry, self.client.holder.connection);
        let Membership {
            borrower,
            subscriptions,
            acknowledged_subscriptions,
            is_stalled,
            ..
        } = &mut **self.membership.get_or_insert_default();
        for filter in changed {
            let own = registry
                .subscription(connection, filter)
                .filter(|it| !is_hosted || it.options.qos == Qos::AtMostOnce);
            let before = match own.clone() {
                Some(own) => subscriptions.insert(filter.detached(), own),
                None => subscriptions.remove(filter),
            };
            *acknowledged_subscriptions += usize::from(is_acknowledged(own.as_ref()));
            *acknowledged_subscriptions -= usize::from(is_acknowledged(before.as_ref()));
            if before != own
                && let Some((group, grant)) =
                    grant_of(filter, |it| Some(subscriptions.get(it)?.options.qos))
            {
                let borrower = borrower.get_or_insert_with(|| Borrower::new(status(*is_stalled)));
                borrower.set_grant(group, grant);
            }
        }
        self.report_loans();
    }

    /// Ends a pass: reports what it has changed, and what the node has observed of the member.
    pub(super) fn settle_membership(&mut self) {
        let Some(membership) = &mut self.membership else {
            return;
        };
        let is_stalled = self.mailbox.member.is_stalled();
        if mem::replace(&mut membership.is_stalled, is_stalled) != is_stalled {
            if let Some(borrower) = &mut membership.borrower {
                borrower.set_status(status(is_stalled));
                if is_stalled {
                    self.inbox.discard_loans();
                }
            }
            if matches!(self.session_store, SessionStore::Hosted(_)) {
                let (client_id, epoch, tag) =
                    (self.client.client_id.clone(), self.client.epoch, self.tag());
                self.command(
                    self.client.shard,
                    tag,
                    &GroupCommand::SetStalled {
                        client_id,
                        epoch,
                        is_stalled,
                    }
                    .into(),
                );
            }
        }
        self.report_loans();
    }

    /// Makes the last report, which returns the loans. No mail may be processed afterward.
    pub(super) fn end_membership(&mut self) {
        if let Some(borrower) = self.borrower() {
            borrower.set_status(Status::Ended);
            self.report_loans();
        }
    }

    fn free_for_loans(&self) -> u16 {
        match (&self.session_store, &self.membership) {
            _ if self.is_finishing() || self.wire.has_ended || self.wire.is_unwritable => 0,
            // They would wait in the inbox for as long as the client does not read.
            (_, Some(it)) if it.is_stalled && !self.has_output_capacity() => 0,
            (SessionStore::Transient(session), Some(it)) if it.acknowledged_subscriptions > 0 => {
                session.free_window()
            }
            (SessionStore::Transient(_) | SessionStore::Hosted(_), _) => WINDOW_AT_MOST_ONCE,
        }
    }

    fn report_loans(&mut self) {
        let free = self.free_for_loans();
        let Some(Membership {
            borrower: Some(borrower),
            unconfirmed,
            ..
        }) = self.membership.as_deref_mut()
        else {
            return;
        };
        // While a report is in flight, outcomes gather until they are half of the window.
        let owed = self.sender.unacknowledged();
        let is_urgent =
            borrower.is_changed() || borrower.unreported() * 2 > owed + usize::from(free);
        if unconfirmed.is_some() && !is_urgent {
            return;
        }
        let Some(report) = borrower.report(free, &self.client.client_id) else {
            return;
        };
        let tag = self.tag();
        if let Some(membership) = &mut self.membership {
            membership.unconfirmed = Some(tag);
            membership.unconfirmed_grants = report
                .grants
                .as_ref()
                .map_or(membership.unconfirmed_grants, |_| Some(tag));
        }
        let member = MemberId {
            shard: self.client.shard.0,
            is_hosted: false,
            epoch: self.client.epoch.0,
        };
        self.command(
            ShardId::ZERO,
            tag,
            &GroupCommand::Report(self.client.holder, member, report).into(),
        );
    }

    /// Handles the response to a command that may be a report.
    pub(super) fn on_reported(&mut self, tag: u64) {
        let Some(membership) = &mut self.membership else {
            return;
        };
        membership.unconfirmed.take_if(|it| *it == tag);
        if membership
            .unconfirmed_grants
            .take_if(|it| *it == tag)
            .is_some()
        {
            for (tag, change) in mem::take(&mut membership.subscribes) {
                self.await_member_visible(tag, change);
            }
        }
    }

    /// Starts the wait for a SUBSCRIBE with shared subscriptions to be visible, once shard 0 knows the
    /// member. Until then, it would find no group for a message (G5).
    pub(super) fn await_member_visible(&mut self, tag: u64, change: Change) {
        if let Some(membership) = self
            .membership
            .as_mut()
            .filter(|it| it.unconfirmed_grants.is_some())
        {
            return membership.subscribes.push((tag, change));
        }
        let own = self.session_store.shard(&self.broker, &self.client);
        let Some(last @ 1..) = own.map(|it| it.with_machine(Machine::last_report)) else {
            return self.await_visible(tag, change);
        };
        let (broker, local, source) = (
            Arc::clone(&self.broker),
            Arc::clone(&self.local),
            self.client.shard,
        );
        let waiter = (Arc::clone(&self.mailbox), tag);
        self.local.spawn_until_ended(async move {
            let zero = broker.shards.shard(ShardId::ZERO);
            let is_taken = || {
                zero.is_some_and(|zero| zero.with_machine(|it| it.reports_taken(source) >= last))
            };
            local.routes.until(is_taken).await;
            wait_until_seen(&broker, &local, change, waiter);
        });
    }

    /// Sends a job, or refuses it.
    pub(super) fn on_loan(&mut self, loan: &Loan, body: &Body) -> Result<(), End> {
        let subscription = self
            .membership
            .as_ref()
            .and_then(|it| it.subscriptions.get(&*loan.group));
        let subscription = subscription.filter(|_| self.free_for_loans() > 0);
        let copy = subscription.and_then(|it| Some((loan.delivery(it), self.lent_message(body)?)));
        let zero = self.broker.shards.shard(ShardId::ZERO);
        if copy.is_none() && zero.is_some_and(Shard::has_failed_tables) {
            // A refusal would let later jobs with the same key pass the unreadable one.
            return Err(End::closed(CloseCause::NodeDown));
        }
        let is_accepted = self
            .borrower()
            .is_some_and(|it| it.accepts(loan, copy.is_some()));
        let Some((mut delivery, message)) = copy.filter(|_| is_accepted) else {
            return Ok(());
        };
        let (mut outputs, mut position) = (Vec::new(), None);
        let mut outcome = Outcome::Done;
        match &mut self.session_store {
            SessionStore::Transient(session) if delivery.qos != Qos::AtMostOnce => {
                // The session never resends, so it keeps only a reference.
                delivery.body = Body::Stored(message.reference());
                session.apply(self.now, session::Input::Deliver(delivery), &mut outputs);
                if let Some(Output::Send {
                    position: sent,
                    delivery,
                    ..
                }) = outputs.first_mut()
                {
                    (position, delivery.body) = (*sent, Body::Here(message));
                }
            }
            SessionStore::Transient(_) | SessionStore::Hosted(_)
                if self.client.may_receive(&message.message.topic) =>
            {
                delivery.body = Body::Here(message);
                self.inform_sender(at_most_once(delivery));
            }
            SessionStore::Transient(_) | SessionStore::Hosted(_) => {
                outcome = Outcome::Declined {
                    keep: Duration::ZERO,
                }
            }
        }
        match (self.borrower(), position) {
            (Some(borrower), Some(position)) => borrower.on_sent(position),
            (Some(borrower), None) => borrower.on_finished(outcome),
            (None, _) => {}
        }
        self.apply_outputs(&mut outputs)?;
        self.send_due(None)
    }

    /// Returns the message of a loan, with its expiry time on this node's clock.
    fn lent_message(&self, body: &Body) -> Option<Arc<StoredMessage>> {
        let zero = self.broker.shards.shard(ShardId::ZERO)?;
        let stored = match body {
            Body::Here(stored) => Arc::clone(stored),
            Body::Stored(reference) => zero.message(reference.id)?,
        };
        Some(Arc::new(StoredMessage {
            id: 0,
            message: stored.message.clone(),
            expires_at: stored
                .expires_at
                .map(|at| self.now.plus(at.since(zero.leader_time()))),
            retained_version: None,
        }))
    }

    /// Settles the loans that a transient session has finished with.
    pub(super) fn follow_session(&mut self, outputs: &[Output]) {
        if let Some(borrower) = self.borrower() {
            borrower.follow(outputs);
        }
    }

    /// Returns a delivery that the sender of a transient session declines. The session ends it next.
    pub(super) fn return_declined(&mut self, acknowledgement: Acknowledgement) {
        let (
            Acknowledgement::Decline {
                packet_id, keep_s, ..
            },
            SessionStore::Transient(session),
        ) = (acknowledgement, &self.session_store)
        else {
            return;
        };
        let position = session
            .unacknowledged(packet_id)
            .map(|(position, _)| position);
        let outcome = Outcome::Declined {
            keep: Duration::from_secs(keep_s.into()),
        };
        if !self
            .borrower()
            .zip(position)
            .is_some_and(|(it, position)| it.settle(position, outcome))
        {
            // It was assigned to this member before groups had queues.
            count::dropped(LossCause::NoMember);
        }
    }
}
