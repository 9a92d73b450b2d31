//! The backlog of each shared subscription, from this node's replicas.

use std::collections::BTreeMap;
use std::time::Instant;

use codec::TopicFilter;
use raft_store::{Machine, MemberView, OutboxTarget, Shard, ShardId, is_group_queue};

use crate::api::UnknownFields;
use crate::api::groups::{Group, GroupLimits, GroupMember, MemberState};
use crate::cluster::broker::Broker;

/// The samples kept per shard. Beyond that, every other one of the older half is removed.
const SAMPLES_MAX: usize = 512;
/// The most unplaced messages that are counted.
const UNPLACED_MAX: usize = 16_384;

/// When each shard had assigned which body IDs. Messages carry no timestamp, but IDs only increase.
#[derive(Debug, Default)]
pub(super) struct BodyClock(BTreeMap<ShardId, Vec<(u64, Instant)>>);

impl BodyClock {
    fn sample(&mut self, shard: ShardId, next_id: u64) {
        let samples = self.0.entry(shard).or_default();
        if samples.last().is_none_or(|(id, _)| *id < next_id) {
            samples.push((next_id, Instant::now()));
        }
        if samples.len() > SAMPLES_MAX {
            let mut index = 0_usize;
            samples.retain(|_| {
                index += 1;
                index % 2 == 1 || index > SAMPLES_MAX / 2
            });
        }
    }

    /// Returns the time since the first sample that knows the body, which is at most its age.
    fn age_s(&self, shard: ShardId, body: u64) -> u64 {
        let samples = self.0.get(&shard).map_or(&[][..], Vec::as_slice);
        let first = samples.get(samples.partition_point(|(next_id, _)| *next_id <= body));
        first.map_or(0, |(_, at)| at.elapsed().as_secs())
    }
}

/// Returns each group that has persistent members or waiting messages, by its filter.
pub(crate) fn stored(broker: &Broker) -> BTreeMap<String, Group> {
    let mut groups = BTreeMap::new();
    for shard in broker.shards.iter() {
        let (views, unplaced, next_id) = shard.with_machine(|machine| {
            let unplaced = machine.shared_items(OutboxTarget::Unplaced, UNPLACED_MAX);
            (machine.shared_groups(), unplaced, machine.next_body_id())
        });
        broker.groups.clock.lock().sample(shard.id(), next_id);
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
    let oldest = |machine: &Machine| machine.deliveries_from(client_id, 0, 1)?.pop();
    if let Some((_, oldest)) = (messages > 0).then(|| shard.with_machine(oldest)).flatten() {
        let age_s = broker.groups.clock.lock().age_s(shard.id(), oldest.body);
        group.oldest_age_s = group.oldest_age_s.max(Some(age_s));
    }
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
