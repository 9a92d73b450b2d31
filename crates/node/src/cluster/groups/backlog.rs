//! The backlog of each shared subscription, from this node's replicas.

use std::collections::BTreeMap;

use raft_store::{LentGroup, LentMember, Machine, ShardId};
use session::SessionLimits;
use session::group::Status;

use crate::api::UnknownFields;
use crate::api::groups::{Group, GroupLimits, GroupMember, MemberState};
use crate::cluster::broker::Broker;
use crate::cluster::groups::legacy::backlog::assigned;
use crate::cluster::groups::start;

/// Returns the groups in the order of their filters. A description copies the filter for each
/// member, so it is made only when the caller asks for the next group.
pub(crate) fn stored(broker: &Broker) -> Box<dyn Iterator<Item = Group> + '_> {
    let Some(zero) = broker
        .shards
        .shard(ShardId::ZERO)
        .filter(|_| broker.dispatch.routes.is_lending())
    else {
        return Box::new(assigned(broker).into_values());
    };
    let lent = zero
        .with_machine(Machine::lent_groups)
        .into_iter()
        .map(|it| describe(broker, it));
    if start::is_complete(broker) {
        return Box::new(lent);
    }
    // The two views overlap while backlogs move.
    let mut groups = by_filter(lent);
    for (filter, earlier) in assigned(broker) {
        let group = entry(&mut groups, &filter);
        group.messages = group.messages.max(earlier.messages);
        group.declared = group.declared.or(earlier.declared);
    }
    Box::new(groups.into_values())
}

/// Collects groups by their filters.
pub(crate) fn by_filter(groups: impl Iterator<Item = Group>) -> BTreeMap<String, Group> {
    groups.map(|group| (group.filter.clone(), group)).collect()
}

fn describe(broker: &Broker, group: LentGroup) -> Group {
    let member = |it: LentMember| {
        let shard = broker.shards.shard(broker.shard_of(&it.client_id));
        let view = shard
            .and_then(|shard| shard.with_machine(|machine| machine.session_view(&it.client_id)));
        GroupMember {
            group: group.filter.as_str().to_owned(),
            client_id: it.client_id.as_str().to_owned(),
            state: match it.status {
                Status::Connected => MemberState::Connected,
                Status::Stalled => MemberState::Stalled,
                Status::Offline | Status::Ended => MemberState::Offline,
            },
            node: it
                .node
                .or_else(|| Some(view.as_ref()?.holder?.node))
                .map(|node| node.0),
            is_persistent: view.is_some_and(|view| view.stored.is_some()),
            messages: it.loans.try_into().unwrap_or(u64::MAX),
            other: UnknownFields::new(),
        }
    };
    Group {
        filter: group.filter.as_str().to_owned(),
        declared: group.declared.map(limits_of),
        messages: group.messages,
        oldest_age_s: group
            .oldest_body
            .map(|body| broker.ages.age_s(ShardId::ZERO, body)),
        members: group.members.into_iter().map(member).collect(),
        members_connected: 0,
        dead_letter_topic: group
            .dead_letters
            .as_ref()
            .map(|(topic, _)| topic.as_str().to_owned()),
        max_deliveries: group.dead_letters.map(|(_, max)| max.get()),
    }
}

pub(super) fn limits_of(limits: SessionLimits) -> GroupLimits {
    GroupLimits {
        max_messages: Some(limits.queue_messages_max).filter(|max| *max < u32::MAX),
        max_bytes: Some(limits.queue_bytes_max).filter(|max| *max < u64::MAX),
    }
}

/// Returns the group with this filter, after adding it if necessary.
pub(crate) fn entry<'a>(groups: &'a mut BTreeMap<String, Group>, filter: &str) -> &'a mut Group {
    groups.entry(filter.to_owned()).or_insert_with(|| Group {
        filter: filter.to_owned(),
        ..Group::default()
    })
}
