//! Watches the members of shared subscriptions on this node. One that stops acknowledging or reading
//! is stalled. If it stays so and may hold messages, it is disconnected, which returns them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use codec::TopicFilter;
use raft_store::{CloseReason, ConnectionId};

use super::wait::Wait;
use crate::api::UnknownFields;
use crate::api::groups::{GroupMember, MemberState};
use crate::base::ticks;
use crate::cluster::broker::Broker;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::mailbox::Mail;
use crate::delivery::member_load::Activity;
use crate::delivery::registry::LocalMember;
use crate::metrics::count;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most memberships that a node reports.
const REPORTED_MAX: usize = 1_000;
/// The most bytes that the filters and client IDs of the reported memberships may take.
const REPORTED_NAME_BYTES_MAX: usize = 2 << 20;

/// Checks the local members until the node stops.
pub(crate) async fn watch(broker: Arc<Broker>) {
    let mut known: BTreeMap<ConnectionId, Wait> = BTreeMap::new();
    loop {
        ticks::pause(CHECK_INTERVAL).await;
        let before = std::mem::take(&mut known);
        let mut members = Vec::new();
        // Without a lease, acknowledgements may wait unread.
        if let Some(local) = broker.serving() {
            members = local.registry.shared_members();
            for member in &members {
                let wait = check(&broker, &local, member, before.get(&member.connection));
                known.insert(member.connection, wait);
            }
        }
        let (stalled, others): (Vec<_>, Vec<_>) = members
            .iter()
            .partition(|member| member.mailbox.member.is_stalled());
        count::groups::stalled_members(stalled.iter().map(|member| member.groups.len()).sum());
        let stalled_first = stalled.into_iter().chain(others);
        let memberships = stalled_first.flat_map(|member| describe(&broker, member));
        *broker.groups.members.lock() = first_memberships(memberships);
    }
}

/// Takes as many memberships as a node reports.
fn first_memberships(memberships: impl Iterator<Item = GroupMember>) -> Vec<GroupMember> {
    let (mut reported, mut bytes) = (Vec::new(), 0);
    for membership in memberships.take(REPORTED_MAX) {
        bytes += membership.group.len() + membership.client_id.len();
        if bytes > REPORTED_NAME_BYTES_MAX {
            break;
        }
        reported.push(membership);
    }
    reported
}

fn check(
    broker: &Broker,
    local: &LocalIncarnation,
    member: &LocalMember,
    before: Option<&Wait>,
) -> Wait {
    let load = &member.mailbox.member;
    let (activity, now) = (load.activity(), Instant::now());
    let wait = Wait::after(before.copied(), activity, now);
    let (client_id, is_stalled) = (member.client_id.as_str(), wait.is_stalled(now));
    if is_stalled && !load.is_stalled() {
        tracing::warn!(
            client_id,
            "a member of a shared subscription has stopped acknowledging or reading"
        );
    }
    if is_stalled != load.is_stalled() {
        load.set_stalled(is_stalled);
        member.mailbox.announce();
    }
    let timeout = broker.config.mqtt.shared_ack_timeout;
    if !timeout.is_zero()
        && wait.length(now) >= timeout
        && delays_others(broker, local, member, activity)
    {
        tracing::warn!(
            client_id,
            "disconnecting a member that has exceeded mqtt.shared_ack_timeout"
        );
        member.mailbox.push(Mail::Close(CloseReason::QueueFull));
    }
    wait
}

/// Returns whether a disconnect could let other members continue. A connection that does not read
/// returns its own loans when it stalls, but those of a hosted session stay in flight.
fn delays_others(
    broker: &Broker,
    local: &LocalIncarnation,
    member: &LocalMember,
    activity: Activity,
) -> bool {
    let has_others = |group: &Arc<TopicFilter>| local.routes.group_members(group) > 1;
    if activity.owes {
        return member.groups.iter().any(has_others);
    }
    let shard = broker.shards.shard(broker.shard_of(&member.client_id));
    let held = shard.map(|shard| shard.with_machine(|it| it.returnable_groups(&member.client_id)));
    held.iter().flatten().any(has_others)
}

fn describe(broker: &Broker, member: &LocalMember) -> impl Iterator<Item = GroupMember> {
    let load = &member.mailbox.member;
    let groups = member
        .groups
        .iter()
        .filter(|_| !member.is_hosted || load.is_stalled());
    groups.map(|group| GroupMember {
        group: group.as_str().to_owned(),
        client_id: member.client_id.as_str().to_owned(),
        state: if load.is_stalled() {
            MemberState::Stalled
        } else {
            MemberState::Connected
        },
        node: Some(broker.node.0),
        is_persistent: member.is_hosted,
        // Only shard 0 counts the loans of a member.
        messages: 0,
        other: UnknownFields::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_limited_by_count_and_by_the_length_of_its_names() {
        let reported = |filter_bytes: usize| {
            let membership = || GroupMember {
                group: "g".repeat(filter_bytes),
                client_id: "c".to_owned(),
                state: MemberState::Connected,
                node: None,
                is_persistent: false,
                messages: 0,
                other: UnknownFields::new(),
            };
            first_memberships(std::iter::repeat_with(membership)).len()
        };
        assert_eq!(reported(2_000), REPORTED_MAX);
        assert_eq!(reported(65_535), 32);
    }
}
