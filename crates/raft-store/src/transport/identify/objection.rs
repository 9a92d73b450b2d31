//! Why a node whose log has votes must not take part with it.

use super::{Answer, Introduction};
use crate::model::ids::{ReplicaId, ShardId};

/// What speaks against taking part with a log that has votes; the answers are those of all listed
/// nodes, the one at this node's own address included. `None`: nothing that they know.
///
/// `instead_of`: the log whose place this one took. `lacks`: a shard in which it lacks what it once
/// confirmed. `date` writes seconds of the Unix epoch for people.
#[must_use]
pub fn objection(
    own: &Introduction,
    instead_of: Option<ReplicaId>,
    answers: &[Answer],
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
                "node {} of cluster {:?} runs already at {address}. This one has a copy of its data folder, and must \
                 not take part beside it: give this node an id and an empty folder of its own, or stop it",
                own.node, own.cluster
            ));
        }
        // At its start this process has yet to apply the end of its own log.
        if who.node != own.node {
            newest = newest.max(who.yours.map(|yours| (who.yours_since, yours)));
        }
    }
    // Who has not heard of this log yet still names an earlier one.
    let is_other =
        |yours: ReplicaId| yours != own.replica && !yours.is_first() && Some(yours) != instead_of;
    let newest = newest.filter(|(_, yours)| is_other(*yours));
    if let Some((since, _)) = newest.filter(|(_, yours)| yours.is_nobody()) {
        return Some(format!(
            "node {} was removed from cluster {:?} at {}. To bring it back, run `holdfast members add {}@HOST:PORT` \
             against one of the others, and start this node with an empty folder",
            own.node,
            own.cluster,
            date(since),
            own.node
        ));
    }
    if let Some((since, _)) = newest {
        return Some(format!(
            "the log in its data folder was replaced: since {} node {} has another one. What the cluster acknowledged \
             since is not in here: stop this node, and start it with the newer folder, or with an empty one: it gets \
             its data from the others",
            date(since),
            own.node
        ));
    }
    lacks.map(|shard| {
        format!(
            "its data folder is an old copy, which lacks entries that node {} has confirmed since (shard {shard}). \
             With it acknowledged messages could be lost: stop this node, and start it with the newest folder, or \
             with an empty one: it gets its data from the others",
            own.node
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ids::NodeId;

    const FIRST: ReplicaId = ReplicaId(3);

    fn answer(who: Introduction) -> Answer {
        Answer {
            address: "host:7400".to_owned(),
            who: Ok(who),
        }
    }

    fn says(own: ReplicaId, instead_of: Option<ReplicaId>, yours: ReplicaId) -> Option<String> {
        let own = Introduction::of_newcomer("test", own, 4);
        let mut member = Introduction::of_newcomer("test", ReplicaId(1), 4);
        (member.yours, member.yours_since) = (Some(yours), 7);
        objection(&own, instead_of, &[answer(member)], None, |at| {
            format!("day {at}")
        })
    }

    #[test]
    fn a_log_whose_place_another_one_took_stays_out() {
        let later = ReplicaId::later(NodeId(3), 5);
        assert_eq!(says(FIRST, None, FIRST), None);
        assert_eq!(says(later, Some(FIRST), later), None);
        // Not told yet.
        assert_eq!(says(later, Some(FIRST), FIRST), None);
        let why = says(FIRST, None, ReplicaId::nobody(NodeId(3), 1)).unwrap();
        assert!(why.starts_with("node 3 was removed from cluster"), "{why}");
        let why = says(FIRST, None, later).unwrap();
        assert!(why.contains("was replaced: since day 7"), "{why}");
    }

    /// A disk may be emptied again and again, and who was away knows one of the logs in between.
    #[test]
    fn who_lags_behind_does_not_keep_the_newest_log_out() {
        let [first, second, newest] = [5, 6, 7].map(|random| ReplicaId::later(NodeId(3), random));
        let own = Introduction::of_newcomer("test", newest, 4);
        let mut itself = own.clone();
        (itself.yours, itself.yours_since) = (Some(first), 5);
        let mut member = Introduction::of_newcomer("test", ReplicaId(1), 4);
        (member.yours, member.yours_since) = (Some(newest), 7);
        let mut lagging = Introduction::of_newcomer("test", ReplicaId(2), 4);
        (lagging.yours, lagging.yours_since) = (Some(first), 5);
        let says =
            |answers: &[Answer]| objection(&own, Some(second), answers, None, |_| String::new());
        assert_eq!(says(&[answer(itself)]), None);
        assert_eq!(says(&[answer(lagging), answer(member)]), None);
    }

    #[test]
    fn another_process_of_the_same_node_and_an_old_copy_are_told_apart() {
        let own = Introduction::of_newcomer("test", FIRST, 4);
        let date = |_| String::new();
        assert_eq!(
            objection(&own, None, &[answer(own.clone())], None, date),
            None
        );
        let mut twin = own.clone();
        twin.process = own.process.wrapping_add(1);
        let why = objection(&own, None, &[answer(twin)], Some(ShardId(2)), date).unwrap();
        assert!(why.contains("runs already at host:7400"), "{why}");
        let why = objection(&own, None, &[], Some(ShardId(2)), date).unwrap();
        assert!(
            why.contains("is an old copy") && why.contains("shard 2"),
            "{why}"
        );
    }
}
