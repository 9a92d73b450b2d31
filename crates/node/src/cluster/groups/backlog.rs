//! The backlog of each shared subscription, from this node's replicas.

use std::collections::BTreeMap;

use codec::TopicFilter;
use raft_store::{MemberView, OutboxTarget, Shard, is_group_queue};

use crate::api::UnknownFields;
use crate::api::groups::{Group, GroupLimits, GroupMember, MemberState};
use crate::cluster::broker::Broker;

/// The most unplaced messages that are counted.
const UNPLACED_MAX: usize = 16_384;

/// Returns each group that has persistent members or waiting messages, by its filter.
pub(crate) fn stored(broker: &Broker) -> BTreeMap<String, Group> {
    let mut groups = BTreeMap::new();
    for shard in broker.shards.iter() {
        let (views, unplaced) = shard.with_machine(|machine| {
            let unplaced = machine.shared_items(OutboxTarget::Unplaced, UNPLACED_MAX);
            (machine.shared_groups(), unplaced)
        });
        for item in unplaced {
            entry(&mut groups, item.filter.as_str()).messages += 1;
        }
        for view in views {
            let group = entry(&mut groups, view.filter.as_str());
            for member in &view.members {
                add(broker, shard, (&view.filter, member), group);
            }
        }
    }
    groups
}

/// Returns the group with this filter, after adding it if necessary.
pub(crate) fn entry<'a>(groups: &'a mut BTreeMap<String, Group>, filter: &str) -> &'a mut Group {
    groups.entry(filter.to_owned()).or_insert_with(|| Group {
        filter: filter.to_owned(),
        ..Group::default()
    })
}

fn add(
    broker: &Broker,
    shard: &Shard,
    (filter, member): (&TopicFilter, &MemberView),
    group: &mut Group,
) {
    let (client_id, messages) = (
        &member.client_id,
        member.queued.saturating_add(member.in_flight),
    );
    group.messages = group.messages.saturating_add(messages);
    group.oldest_age_s = group
        .oldest_age_s
        .max(broker.ages.oldest_age_s(shard, client_id));
    if is_group_queue(client_id) {
        let limits = shard.with_machine(|machine| machine.group_queue_limits(client_id));
        group.declared = limits.map(|limits| GroupLimits {
            max_messages: Some(limits.queue_messages_max).filter(|max| *max < u32::MAX),
            max_bytes: Some(limits.queue_bytes_max).filter(|max| *max < u64::MAX),
        });
        return;
    }
    let holder = shard.with_machine(|machine| machine.session_view(client_id)?.holder);
    group.members.push(GroupMember {
        group: filter.as_str().to_owned(),
        client_id: client_id.as_str().to_owned(),
        state: if member.window.is_some() {
            MemberState::Connected
        } else {
            MemberState::Offline
        },
        node: holder.map(|holder| holder.node.0),
        is_persistent: true,
        messages,
        other: UnknownFields::new(),
    });
}
