//! Converts the routes of a message to the targets of an outbox.

use codec::{Qos, TopicFilter};
use raft_store::model::command::Targets;
use raft_store::{Incarnation, NodeId, OutboxTarget, shared_item_bytes};

use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::shared_choice::{GroupTarget, SharedRoute};

/// Returns the incarnations of `nodes` to which live messages are sent.
pub(crate) fn incarnations(
    local: &LocalIncarnation,
    nodes: &[NodeId],
) -> Vec<(NodeId, Incarnation)> {
    nodes
        .iter()
        .filter_map(|node| Some((*node, local.incarnation_of(*node)?)))
        .collect()
}

/// Returns the memory that a command adds to the outbox for the groups among its targets.
pub(crate) fn shared_bytes(targets: &Targets) -> usize {
    let filters = targets.shared.iter().map(|(filter, _)| filter);
    filters.map(shared_item_bytes).sum()
}

/// Returns the outbox target for each matching shared subscription.
pub(crate) fn shared_targets(
    local: &LocalIncarnation,
    routes: Vec<SharedRoute>,
    qos: Qos,
) -> Vec<(TopicFilter, OutboxTarget)> {
    routes
        .into_iter()
        .filter_map(|SharedRoute { filter, place }| {
            let target = outbox_target(local, &filter, qos, place?);
            Some((TopicFilter::clone(&filter), target))
        })
        .collect()
}

/// Returns the outbox target for `place`. A node without an incarnation has no group members, so
/// the next candidate is tried. If there is none, the shard's leader assigns the item later.
fn outbox_target(
    local: &LocalIncarnation,
    filter: &TopicFilter,
    qos: Qos,
    place: GroupTarget,
) -> OutboxTarget {
    let mut tried = Vec::new();
    let mut next = Some(place);
    while let Some(place) = next {
        match place {
            GroupTarget::Shard(shard) => return OutboxTarget::Shard(shard),
            GroupTarget::Node(node) => {
                if let Some(incarnation) = local.incarnation_of(node) {
                    return OutboxTarget::Node(node, incarnation);
                }
            }
        }
        tried.push(place);
        next = local.routes.pick_group_target(filter, qos, &tried, None);
    }
    OutboxTarget::Unplaced
}
