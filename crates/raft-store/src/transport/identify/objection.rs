//! Detects when a node must not participate with its existing log.

use super::{Identification, Introduction};
use crate::model::ids::{ReplicaId, ShardId};

/// Returns the reason why a node must not participate with a log that has votes, or `None` if its
/// peers know of none. `answers` are the responses of all listed nodes, including the one at this
/// node's own address.
///
/// `instead_of` is the log that this one replaced. `lacks` is a shard in which the log is missing
/// entries that it once acknowledged. `date` formats seconds since the Unix epoch.
#[must_use]
pub fn objection(
    own: &Introduction,
    instead_of: Option<ReplicaId>,
    answers: &[Identification],
    lacks: Option<ShardId>,
    date: impl Fn(u64) -> String,
) -> Option<String> {
    let answers = answers
        .iter()
        .filter_map(|answer| Some((answer.who.as_ref().ok()?, &answer.address)));
    let mut newest = None;
    for (who, address) in answers {
        if who.node == own.node && who.process != own.process {
            return Some(format!(
                "node {} of cluster {:?} is already running at {address}. This process has a copy \
                 of its data directory and must not join the cluster: give it its own node.id and \
                 an empty data directory, or stop it",
                own.node, own.cluster
            ));
        }
        // At startup, this process has not yet applied the end of its own log.
        if who.node != own.node {
            newest = newest.max(who.yours.map(|yours| (who.yours_since, yours)));
        }
    }
    // A peer that has not learned of this log yet still reports an earlier one.
    let is_other =
        |yours: ReplicaId| yours != own.replica && !yours.is_first() && Some(yours) != instead_of;
    let newest = newest.filter(|(_, yours)| is_other(*yours));
    if let Some((since, _)) = newest.filter(|(_, yours)| yours.is_tombstone()) {
        return Some(format!(
            "node {} was removed from cluster {:?} at {}. To add it again, run `holdfast members \
             add {}@HOST:PORT` against a current member, and start this node with an empty data \
             directory",
            own.node,
            own.cluster,
            date(since),
            own.node
        ));
    }
    if let Some((since, _)) = newest {
        return Some(format!(
            "the data directory of node {} is outdated: the node was resynchronized at {}. \
             This directory lacks everything that the cluster has acknowledged since then: stop \
             this node, and start it with the newer directory, or with an empty one to resync from \
             its peers",
            own.node,
            date(since)
        ));
    }
    lacks.map(|shard| {
        format!(
            "the data directory of node {} is an old copy that lacks entries that the node has \
             since acknowledged (shard {shard}). Using it could lose acknowledged messages: stop \
             this node, and start it with the newest directory, or with an empty one to resync \
             from its peers",
            own.node
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ids::NodeId;

    const FIRST: ReplicaId = ReplicaId(3);

    fn answer(who: Introduction) -> Identification {
        Identification {
            address: "host:7400".to_owned(),
            who: Ok(who),
        }
    }

    fn check(own: ReplicaId, instead_of: Option<ReplicaId>, yours: ReplicaId) -> Option<String> {
        let own = Introduction::for_new_node("test", own, 4);
        let mut member = Introduction::for_new_node("test", ReplicaId(1), 4);
        (member.yours, member.yours_since) = (Some(yours), 7);
        objection(&own, instead_of, &[answer(member)], None, |at| {
            format!("day {at}")
        })
    }

    #[test]
    fn a_replaced_log_does_not_participate() {
        let later = ReplicaId::later(NodeId(3), 5);
        assert_eq!(check(FIRST, None, FIRST), None);
        assert_eq!(check(later, Some(FIRST), later), None);
        // The peer has not learned of the new log yet.
        assert_eq!(check(later, Some(FIRST), FIRST), None);
        let reason = check(FIRST, None, ReplicaId::tombstone(NodeId(3), 1)).unwrap();
        assert!(
            reason.starts_with("node 3 was removed from cluster"),
            "{reason}"
        );
        let reason = check(FIRST, None, later).unwrap();
        assert!(reason.contains("was resynchronized at day 7"), "{reason}");
    }

    /// A disk may be wiped repeatedly, and a peer that was offline knows an intermediate log.
    #[test]
    fn a_lagging_peer_does_not_block_the_newest_log() {
        let [first, second, newest] = [5, 6, 7].map(|random| ReplicaId::later(NodeId(3), random));
        let own = Introduction::for_new_node("test", newest, 4);
        let mut itself = own.clone();
        (itself.yours, itself.yours_since) = (Some(first), 5);
        let mut member = Introduction::for_new_node("test", ReplicaId(1), 4);
        (member.yours, member.yours_since) = (Some(newest), 7);
        let mut lagging = Introduction::for_new_node("test", ReplicaId(2), 4);
        (lagging.yours, lagging.yours_since) = (Some(first), 5);
        let check = |answers: &[Identification]| {
            objection(&own, Some(second), answers, None, |_| String::new())
        };
        assert_eq!(check(&[answer(itself)]), None);
        assert_eq!(check(&[answer(lagging), answer(member)]), None);
    }

    #[test]
    fn a_duplicate_process_and_an_old_copy_are_distinguished() {
        let own = Introduction::for_new_node("test", FIRST, 4);
        let date = |_| String::new();
        assert_eq!(
            objection(&own, None, &[answer(own.clone())], None, date),
            None
        );
        let mut twin = own.clone();
        twin.process = own.process.wrapping_add(1);
        let reason = objection(&own, None, &[answer(twin)], Some(ShardId(2)), date).unwrap();
        assert!(
            reason.contains("is already running at host:7400"),
            "{reason}"
        );
        let reason = objection(&own, None, &[], Some(ShardId(2)), date).unwrap();
        assert!(
            reason.contains("is an old copy") && reason.contains("shard 2"),
            "{reason}"
        );
    }
}
