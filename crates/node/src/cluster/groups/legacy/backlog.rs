//! The backlog of each group as the sum of what its persistent members were assigned.

use std::collections::BTreeMap;

use codec::TopicFilter;
use raft_store::{MemberView, OutboxTarget, Shard, is_group_queue};

use crate::api::UnknownFields;
use crate::api::groups::{Group, GroupMember, MemberState};
use crate::cluster::broker::Broker;
use crate::cluster::groups::backlog::{entry, limits_of};

/// The most unplaced messages that are counted.
const UNPLACED_MAX: usize = 16_384;

/// Returns the groups by what their members were assigned.
pub(crate) fn assigned(broker: &Broker) -> BTreeMap<String, Group> {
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
        group.declared = limits.map(limits_of);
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
