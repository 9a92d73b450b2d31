//! Removes subscriptions, and responds to UNSUBSCRIBE.

use std::mem;

use codec::{Packet, PacketId, ReasonCode, TopicFilter, Unsuback, Unsubscribe};
use raft_store::Command;
use session::group::suspended;
use session::{Input, sender};

use super::pending::{Pending, filter_bytes};
use crate::connection::Connection;
use crate::connection::end::End;
use crate::connection::retained::ReadWait;
use crate::connection::session_store::SessionStore;

impl Connection {
    pub(in crate::connection) fn on_unsubscribe(
        &mut self,
        unsubscribe: Unsubscribe,
    ) -> Result<(), End> {
        let Unsubscribe {
            packet_id,
            mut filters,
            ..
        } = unsubscribe;
        // Without limited rights, a subscription is suspended only while it is being resumed.
        if self.client.rights.are_limited() || !self.subscriptions.is_empty() {
            self.unsubscribe_other_forms(&mut filters);
        }
        self.unsubscribe(filters, Some(packet_id));
        Ok(())
    }

    /// A shared subscription may be stored under its filter, suspended, or both while it changes.
    /// Leaves the form that determines the reason code in `filters`, and removes the other.
    fn unsubscribe_other_forms(&mut self, filters: &mut [TopicFilter]) {
        if !filters.iter().any(TopicFilter::is_shared) {
            return;
        }
        let (registry, connection) = (&self.local.registry, self.client.holder.connection);
        let mut others = Vec::new();
        for filter in filters.iter_mut().filter(|filter| filter.is_shared()) {
            if let Some(mut other) = suspended::suspend(filter) {
                let exists = registry.subscription(connection, &other).is_some();
                if exists && !self.subscriptions.is_ending(&other) {
                    mem::swap(filter, &mut other);
                }
                others.push(other);
            }
        }
        self.unsubscribe(others, None);
    }

    pub(super) fn unsubscribe(&mut self, filters: Vec<TopicFilter>, packet_id: Option<PacketId>) {
        // Retained reads continue, including those of SUBSCRIBEs that have no SUBACK yet.
        let tag = self.tag();
        let mut follows_read = self.retained.is_delivering();
        for filter in &filters {
            self.record_lowering(filter);
            follows_read |= self.retained.record_unsubscribe(tag, filter);
        }
        // This node's bridges forward nothing before the UNSUBACK, so the read would fill their memory.
        if self.client.origin.is_bridge {
            follows_read = false;
        }
        let pending = Pending::Unsubscribe {
            packet_id,
            filters: filters.clone(),
            bytes: filters.iter().map(filter_bytes).sum(),
            existed: None,
            follows_read,
        };
        self.subscriptions.pending.insert(tag, pending);
        let SessionStore::Transient(session) = &mut self.session_store else {
            let (client_id, epoch) = (self.client.client_id.clone(), self.client.epoch);
            return self.command(
                self.client.shard,
                tag,
                &Command::Unsubscribe {
                    client_id,
                    epoch,
                    filters,
                },
            );
        };
        let mut existed = Vec::with_capacity(filters.len());
        for filter in filters {
            existed.push(session.subscription(&filter).is_some());
            if existed.last() == Some(&true) {
                self.local
                    .registry
                    .unsubscribe(self.client.holder.connection, &filter);
                self.local.retract(&filter);
                session.apply(self.now, Input::Unsubscribe { filter }, &mut Vec::new());
            }
        }
        self.on_unsubscribed(tag, existed);
    }

    /// Records that the session no longer has the subscriptions of an UNSUBSCRIBE.
    pub(super) fn on_unsubscribed(&mut self, tag: u64, result: Vec<bool>) {
        let Some(Pending::Unsubscribe {
            filters,
            bytes,
            existed,
            ..
        }) = self.subscriptions.pending.get_mut(&tag)
        else {
            return;
        };
        let filters = mem::take(filters);
        *bytes = 0;
        *existed = Some(result.clone());
        if let SessionStore::Hosted(hosted) = &mut self.session_store {
            let removed = result.iter().filter(|existed| **existed).count();
            hosted.subscriptions = hosted.subscriptions.saturating_sub(removed);
            self.change_in_registry(filters.iter().map(|filter| (filter, None)), tag, 0);
        }
        let ended = filters.iter().zip(&result).filter(|(_, existed)| **existed);
        self.subscriptions.record_ended(ended.map(|(it, _)| it));
        self.review_membership_for(filters.iter());
        self.inform_sender(sender::Input::SubscriptionsChanged { gone: filters });
        self.acknowledge_unsubscribes();
    }

    /// Sends the UNSUBACKs that are due, in order.
    pub(in crate::connection) fn acknowledge_unsubscribes(&mut self) {
        loop {
            // A client may read nothing until it has written all of its packets.
            let would_delay_input =
                self.subscriptions.is_full() && self.retained.wait() == ReadWait::Output;
            let is_reading = |tag| !would_delay_input && self.retained.precedes(tag);
            let Some((packet_id, existed)) = self.subscriptions.take_unsuback(is_reading) else {
                return;
            };
            if let Some(packet_id) = packet_id {
                self.send_unsuback(packet_id, &existed);
            }
        }
    }

    fn send_unsuback(&mut self, packet_id: PacketId, existed: &[bool]) {
        let code = |existed: &bool| match existed {
            true => ReasonCode::Success,
            false => ReasonCode::NoSubscriptionExisted,
        };
        let unsuback = Unsuback {
            packet_id,
            reason_string: None,
            user_properties: Vec::new(),
            reason_codes: existed.iter().map(code).collect(),
        };
        let unsuback = Packet::Unsuback(unsuback);
        self.client
            .recipient()
            .send_with_reason(&mut self.wire, unsuback, "");
    }
}
