//! Maintains the subscriptions of a bridge at the remote broker. It performs no I/O.
//!
//! A broker may send one copy of a message for each matching subscription. A filter that another
//! one covers is therefore not subscribed. Of the copies for filters that overlap in part, only the
//! one for the oldest filter is forwarded, which Subscription Identifiers reveal [MQTT-3.3.4-4].

use std::collections::BTreeMap;

use codec::{
    Packet, PacketId, Publish, Suback, Subscribe, Subscription, SubscriptionIdentifier,
    TopicFilter, Unsubscribe,
};
use router::{covers, overlap};
use sha2::{Digest as _, Sha256};

use super::error::BridgeError;

/// The most Topic Filters that AWS IoT Core accepts in one packet.
const FILTERS_PER_PACKET: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    /// Not requested, because another filter covers it or the first requests are yet to be sent.
    Unsent,
    Requested,
    Accepted,
    Rejected,
}

#[derive(Debug)]
struct Wanted {
    subscription: Subscription,
    status: Status,
    /// Set if the filter overlaps another one in part.
    identifier: Option<SubscriptionIdentifier>,
}

/// The subscriptions of one connection.
#[derive(Debug)]
pub(super) struct Subscriber {
    /// Oldest first.
    wanted: Vec<Wanted>,
    /// The filters that earlier connections may have subscribed to.
    earlier: Vec<String>,
    /// The unanswered requests, with their positions in `wanted`.
    pending: BTreeMap<PacketId, Vec<usize>>,
    has_unsubscribed: bool,
}

impl Wanted {
    fn filter(&self) -> &str {
        self.subscription.filter.as_str()
    }
}

impl Subscriber {
    pub(super) fn new(
        mut subscriptions: Vec<Subscription>,
        earlier: &[String],
        has_identifiers: bool,
    ) -> Self {
        let age = |filter: &str| earlier.iter().position(|old| old == filter);
        subscriptions.sort_by_key(|it| age(it.filter.as_str()).unwrap_or(usize::MAX));
        let wanted = subscriptions.iter().map(|subscription| {
            let filter = subscription.filter.as_str();
            let mut subscription = subscription.clone();
            let mut overlaps_in_part = false;
            for other in subscriptions
                .iter()
                .filter(|it| overlap(filter, it.filter.as_str()))
            {
                let wider = covers(other.filter.as_str(), filter);
                let narrower = covers(filter, other.filter.as_str());
                overlaps_in_part |= !wider && !narrower;
                // This subscription may deliver the messages of the other one.
                if (narrower || !wider) && other.options.qos > subscription.options.qos {
                    subscription.options = other.options;
                }
            }
            Wanted {
                subscription,
                status: Status::Unsent,
                identifier: identifier(filter).filter(|_| has_identifiers && overlaps_in_part),
            }
        });
        Self {
            wanted: wanted.collect(),
            earlier: earlier.to_vec(),
            pending: BTreeMap::new(),
            has_unsubscribed: false,
        }
    }

    /// Returns whether the broker has responded to every request.
    pub(super) fn is_complete(&self) -> bool {
        self.has_unsubscribed && self.pending.is_empty()
    }

    /// Returns the filters that are subscribed or are about to be, oldest first.
    pub(super) fn filters(&self) -> Vec<String> {
        let mut filters = if self.is_complete() {
            Vec::new()
        } else {
            self.earlier.clone()
        };
        for (index, wanted) in self.wanted.iter().enumerate() {
            let is_listed = filters.iter().any(|filter| filter == wanted.filter());
            if !is_listed && wanted.status != Status::Rejected && !self.is_covered(index) {
                filters.push(wanted.filter().to_owned());
            }
        }
        filters
    }

    /// Returns the packets that can be sent now. Obsolete filters are removed last, so that no
    /// message falls between an old subscription and its replacement.
    pub(super) fn requests(&mut self) -> Vec<Packet> {
        if !self.pending.is_empty() || self.has_unsubscribed {
            return Vec::new();
        }
        let mut groups: Vec<(Option<SubscriptionIdentifier>, Vec<usize>)> = Vec::new();
        for (index, wanted) in self.wanted.iter().enumerate() {
            if wanted.status != Status::Unsent || self.is_covered(index) {
                continue;
            }
            match groups.last_mut() {
                Some((identifier, group))
                    if *identifier == wanted.identifier && group.len() < FILTERS_PER_PACKET =>
                {
                    group.push(index);
                }
                Some(_) | None => groups.push((wanted.identifier, vec![index])),
            }
        }
        if groups.is_empty() {
            return self.unsubscribe_obsolete();
        }
        let mut packets = Vec::new();
        for (packet_id, (subscription_identifier, group)) in packet_ids().zip(groups) {
            let mut subscriptions = Vec::new();
            for index in &group {
                if let Some(wanted) = self.wanted.get_mut(*index) {
                    wanted.status = Status::Requested;
                    subscriptions.push(wanted.subscription.clone());
                }
            }
            self.pending.insert(packet_id, group);
            packets.push(Packet::Subscribe(Subscribe {
                packet_id,
                subscription_identifier,
                user_properties: Vec::new(),
                subscriptions,
            }));
        }
        packets
    }

    /// Logs each subscription that the broker rejected.
    ///
    /// # Errors
    /// It has rejected all of them.
    pub(super) fn on_suback(&mut self, suback: &Suback) -> Result<(), BridgeError> {
        let group = self.pending.remove(&suback.packet_id).unwrap_or_default();
        for (index, reason) in group.into_iter().zip(&suback.reason_codes) {
            let Some(wanted) = self.wanted.get_mut(index) else {
                continue;
            };
            wanted.status = Status::Accepted;
            if reason.is_error() {
                wanted.status = Status::Rejected;
                tracing::error!(
                    filter = wanted.filter(),
                    ?reason,
                    "bridge subscription rejected"
                );
            }
        }
        if self.wanted.iter().all(|it| it.status == Status::Rejected) {
            return Err(BridgeError::SubscriptionsRejected);
        }
        Ok(())
    }

    pub(super) fn on_unsuback(&mut self, packet_id: PacketId) {
        self.pending.remove(&packet_id);
    }

    /// Returns whether the broker sends another copy of this message, for an older filter.
    pub(super) fn is_extra_copy(&self, publish: &Publish) -> bool {
        let identifiers = &publish.subscription_identifiers;
        let Some(topic) = publish.topic.as_ref().filter(|_| !identifiers.is_empty()) else {
            return false;
        };
        let mut matching = self.wanted.iter().filter(|wanted| {
            matches!(wanted.status, Status::Requested | Status::Accepted)
                && covers(wanted.filter(), topic.as_str())
        });
        // Skip the oldest filter, whose copy is forwarded.
        matching.next();
        let newer: Vec<_> = matching.filter_map(|wanted| wanted.identifier).collect();
        identifiers
            .iter()
            .all(|identifier| newer.contains(identifier))
    }

    /// Returns whether another filter that has not been rejected matches all the same topics.
    fn is_covered(&self, index: usize) -> bool {
        let filter = self.wanted.get(index).map_or("", Wanted::filter);
        self.wanted.iter().enumerate().any(|(position, other)| {
            other.status != Status::Rejected
                && covers(other.filter(), filter)
                && (other.filter() != filter || position < index)
        })
    }

    fn unsubscribe_obsolete(&mut self) -> Vec<Packet> {
        self.has_unsubscribed = true;
        let is_obsolete = |filter: &&str| {
            let mut same = self.wanted.iter().filter(|it| it.filter() == *filter);
            same.all(|wanted| wanted.status == Status::Unsent)
        };
        // Earlier releases subscribe to covered filters, and store no list.
        let configured = self.wanted.iter().map(Wanted::filter);
        let obsolete = self.earlier.iter().map(String::as_str).chain(configured);
        let obsolete = obsolete.filter(is_obsolete);
        let obsolete: Vec<_> = obsolete
            .filter_map(|it| TopicFilter::try_from(it).ok())
            .collect();
        let mut packets = Vec::new();
        for (packet_id, filters) in packet_ids().zip(obsolete.chunks(FILTERS_PER_PACKET)) {
            self.pending.insert(packet_id, Vec::new());
            packets.push(Packet::Unsubscribe(Unsubscribe {
                packet_id,
                user_properties: Vec::new(),
                filters: filters.to_vec(),
            }));
        }
        packets
    }
}

/// Returns the packet identifiers that the bridge chooses itself. They count down; brokers count up.
pub(super) fn packet_ids() -> impl Iterator<Item = PacketId> {
    (1..=u16::MAX).rev().filter_map(PacketId::new)
}

/// Derives the identifier from the filter, so that it stays valid for queued messages.
fn identifier(filter: &str) -> Option<SubscriptionIdentifier> {
    let [first, second, third, fourth, ..] = <[u8; 32]>::from(Sha256::digest(filter));
    SubscriptionIdentifier::new(u32::from_be_bytes([first, second, third, fourth]) >> 4)
}

#[cfg(test)]
mod tests {
    use codec::{Qos, ReasonCode, SubscriptionOptions};

    use super::*;

    fn subscriber(filters: &[&str], earlier: &[&str]) -> Subscriber {
        let subscription = |filter: &&str| Subscription {
            filter: TopicFilter::try_from(*filter).unwrap(),
            options: SubscriptionOptions::new(Qos::AtLeastOnce),
        };
        let earlier: Vec<String> = earlier.iter().map(|&it| it.to_owned()).collect();
        Subscriber::new(filters.iter().map(subscription).collect(), &earlier, true)
    }

    /// Responds to all requests, and returns the filters of each.
    fn exchange(subscriber: &mut Subscriber, rejected: &str) -> Result<Vec<String>, BridgeError> {
        let mut requests = Vec::new();
        while !subscriber.is_complete() {
            for packet in subscriber.requests() {
                if let Packet::Unsubscribe(request) = &packet {
                    let filters: Vec<_> = request.filters.iter().map(TopicFilter::as_str).collect();
                    requests.push(format!("-{}", filters.join(" ")));
                    subscriber.on_unsuback(request.packet_id);
                }
                let Packet::Subscribe(request) = packet else {
                    continue;
                };
                let filters = request.subscriptions.iter().map(|it| it.filter.as_str());
                let filters: Vec<_> = filters.collect();
                requests.push(filters.join(" "));
                let reason = |filter: &&str| match *filter == rejected {
                    true => ReasonCode::NotAuthorized,
                    false => ReasonCode::Success,
                };
                subscriber.on_suback(&Suback {
                    packet_id: request.packet_id,
                    reason_codes: filters.iter().map(reason).collect(),
                    reason_string: None,
                    user_properties: Vec::new(),
                })?;
            }
        }
        Ok(requests)
    }

    #[test]
    fn a_packet_has_at_most_eight_filters() {
        let mut nine = subscriber(&["1", "2", "3", "4", "5", "6", "7", "8", "9"], &[]);
        assert_eq!(exchange(&mut nine, "").unwrap(), ["1 2 3 4 5 6 7 8", "9"]);
    }

    #[test]
    fn covered_and_removed_filters_are_unsubscribed_last() {
        let mut subscriber = subscriber(&["a/b", "a/#", "a/#"], &["old"]);
        assert_eq!(subscriber.filters(), ["old", "a/#"]);
        assert_eq!(exchange(&mut subscriber, "").unwrap(), ["a/#", "-old a/b"]);
        assert_eq!(subscriber.filters(), ["a/#"]);
    }

    #[test]
    fn a_covered_filter_replaces_a_rejected_one() {
        let mut nested = subscriber(&["a/b", "a/#"], &[]);
        assert_eq!(exchange(&mut nested, "a/#").unwrap(), ["a/#", "a/b"]);
        assert!(exchange(&mut subscriber(&["a"], &[]), "a").is_err());
    }
}
