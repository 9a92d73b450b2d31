//! Selects the nodes that serve during a partition, as a pure function of the reachability matrix.
//!
//! Nodes that serve together must all reach each other in both directions, because what one of them
//! acknowledges on the live plane must reach the others. They must also be a majority.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raft_store::NodeId;

/// Maximum number of nodes considered, since all subsets are enumerated. A cluster has at most
/// seven.
const NODES_MAX: usize = 10;

/// One row of the matrix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Row {
    /// The nodes that it can call.
    pub(crate) reaches: BTreeSet<NodeId>,
    /// Its log votes in every shard.
    pub(crate) votes: bool,
    /// The node is joining or leaving, so it gains or loses its vote in one shard at a time.
    pub(crate) is_in_transition: bool,
    /// It serves clients now.
    pub(crate) serves: bool,
}

/// The rows of the nodes that are known to run.
pub(crate) type Matrix = BTreeMap<NodeId, Row>;

/// Returns the serving set: mutually reachable nodes that include a majority of each of `quorums`,
/// or `None` if there is no such set.
///
/// The set with the most nodes that already serve wins, so the choice is stable while the matrix
/// is, and a returning node never displaces a serving one. Ties are broken by the most voters, then
/// the most nodes, then the lowest ids.
pub(crate) fn choose(
    matrix: &Matrix,
    quorums: &BTreeSet<BTreeSet<NodeId>>,
) -> Option<BTreeSet<NodeId>> {
    let rows: Vec<(&NodeId, &Row)> = matrix.iter().take(NODES_MAX).collect();
    let mask = |is_in: &dyn Fn(&NodeId, &Row) -> bool| {
        let bits = rows
            .iter()
            .enumerate()
            .filter(|(_, (node, row))| is_in(node, row));
        bits.fold(0_u32, |mask, (bit, _)| mask | 1 << bit)
    };
    let reached = rows
        .iter()
        .map(|(from, row)| mask(&|to, _| to == *from || row.reaches.contains(to)));
    let reached: Vec<u32> = reached.collect();
    let (voters, serving) = (mask(&|_, row| row.votes), mask(&|_, row| row.serves));
    // A quorum can list a node for a log that the node has lost, so being listed is not enough.
    let eligible = mask(&|_, row| row.votes || row.is_in_transition);
    let quorums = quorums.iter().map(|quorum| {
        (
            eligible & mask(&|node, _| quorum.contains(node)),
            quorum.len(),
        )
    });
    let quorums: Vec<(u32, usize)> = quorums.collect();

    let is_connected = |set: &u32| {
        let mut members = reached
            .iter()
            .enumerate()
            .filter(|(bit, _)| set & 1 << bit != 0);
        members.all(|(_, reached)| set & !reached == 0)
    };
    let is_majority = |set: &u32| {
        let count = |quorum: u32| usize::try_from((set & quorum).count_ones()).unwrap_or(0);
        quorums
            .iter()
            .all(|(quorum, size)| count(*quorum) * 2 > *size)
    };
    let rank = |set: &u32| {
        let counts = [serving, voters, u32::MAX].map(|of| (set & of).count_ones());
        (counts, Reverse(*set))
    };
    let sets = (1..1_u32 << rows.len())
        .filter(is_connected)
        .filter(is_majority);
    let best = sets.max_by_key(rank)?;
    let chosen = rows
        .iter()
        .enumerate()
        .filter(|(bit, _)| best & 1 << bit != 0);
    Some(chosen.map(|(_, (node, _))| **node).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    type Nodes = BTreeSet<NodeId>;

    fn nodes(count: u16, mask: u32) -> Nodes {
        (1..=count)
            .filter(|node| mask & 1 << (node - 1) != 0)
            .map(NodeId)
            .collect()
    }

    /// Builds a matrix of voters 1 to `count`; `reaches` decides whether one can call another.
    fn matrix(count: u16, serving: &Nodes, mut reaches: impl FnMut(u16, u16) -> bool) -> Matrix {
        let mut row = |from: u16| Row {
            reaches: (1..=count)
                .filter(|to| *to != from && reaches(from, *to))
                .map(NodeId)
                .collect(),
            votes: true,
            is_in_transition: false,
            serves: serving.contains(&NodeId(from)),
        };
        (1..=count).map(|from| (NodeId(from), row(from))).collect()
    }

    fn chosen(matrix: &Matrix) -> Option<Nodes> {
        choose(matrix, &BTreeSet::from([matrix.keys().copied().collect()]))
    }

    fn is_connected(matrix: &Matrix, set: &Nodes) -> bool {
        let reaches = |from, to| from == to || matrix[from].reaches.contains(to);
        set.iter()
            .all(|from| set.iter().all(|to| reaches(from, to)))
    }

    /// Checks the guarantees of `choose` against every subset.
    fn check(count: u16, mut matrix: Matrix) {
        let subsets = (0..1 << count).map(|mask| nodes(count, mask));
        let healthy =
            |set: &Nodes| set.len() * 2 > usize::from(count) && is_connected(&matrix, set);
        let healthy: Vec<Nodes> = subsets.filter(healthy).collect();
        let Some(choice) = chosen(&matrix) else {
            return assert!(healthy.is_empty(), "{matrix:?}");
        };
        assert!(healthy.contains(&choice), "{matrix:?}");
        // No node is excluded unnecessarily.
        assert!(
            !healthy
                .iter()
                .any(|set| *set != choice && set.is_superset(&choice)),
            "{matrix:?}"
        );
        // Serving nodes that can continue together are all chosen.
        let serving: Nodes = matrix
            .iter()
            .filter(|(_, row)| row.serves)
            .map(|(node, _)| *node)
            .collect();
        if healthy.iter().any(|set| set.is_superset(&serving)) {
            assert!(choice.is_superset(&serving), "{matrix:?}");
        }
        // Each eviction and each start that follows from the choice confirms it.
        for node in (1..=count).map(NodeId) {
            matrix.get_mut(&node).unwrap().serves = choice.contains(&node);
            assert_eq!(chosen(&matrix).as_ref(), Some(&choice), "{matrix:?}");
        }
    }

    fn directed(count: u16, serving: &Nodes, mut links: u32) -> Matrix {
        matrix(count, serving, |_, _| {
            let reaches = links & 1 == 1;
            links >>= 1;
            reaches
        })
    }

    /// `pairs` has a bit for each pair of nodes that reach each other.
    fn symmetric(count: u16, serving: &Nodes, pairs: u32) -> Matrix {
        matrix(count, serving, |from, to| pairs & pair_bit(from, to) != 0)
    }

    fn pair_bit(one: u16, other: u16) -> u32 {
        let (low, high) = (one.min(other), one.max(other));
        1 << ((high - 1) * (high - 2) / 2 + low - 1)
    }

    #[test]
    fn every_directed_matrix_of_three_and_four_nodes_with_every_set_of_serving_nodes() {
        for count in [3, 4] {
            for links in 0..1 << (count * (count - 1)) {
                for serving in 0..1 << count {
                    check(count, directed(count, &nodes(count, serving), links));
                }
            }
        }
    }

    #[test]
    fn every_symmetric_matrix_of_five_nodes_with_every_set_of_serving_nodes() {
        for pairs in 0..1 << 10 {
            for serving in 0..1 << 5 {
                check(5, symmetric(5, &nodes(5, serving), pairs));
            }
        }
    }

    /// With the test above, this covers all 2^20 directed matrices of five nodes.
    #[test]
    fn in_every_directed_matrix_of_five_nodes_a_one_way_link_counts_as_none() {
        let all = nodes(5, u32::MAX);
        let expected: Vec<_> = (0..1 << 10)
            .map(|pairs| chosen(&symmetric(5, &all, pairs)))
            .collect();
        let links: Vec<(u16, u16)> = (1..=5)
            .flat_map(|from| (1..=5).map(move |to| (from, to)))
            .collect();
        let links: Vec<_> = links.into_iter().filter(|(from, to)| from != to).collect();
        let (mut matrix, mut pairs) = (directed(5, &all, 0), 0);
        // A Gray code: each step toggles one link.
        for step in 1..1_u32 << links.len() {
            let (from, to) = links[usize::try_from(step.trailing_zeros()).unwrap()];
            let reaches = &mut matrix.get_mut(&NodeId(from)).unwrap().reaches;
            let is_up = !reaches.remove(&NodeId(to)) && reaches.insert(NodeId(to));
            pairs &= !pair_bit(from, to);
            if is_up && matrix[&NodeId(to)].reaches.contains(&NodeId(from)) {
                pairs |= pair_bit(from, to);
            }
            assert_eq!(chosen(&matrix), expected[usize::try_from(pairs).unwrap()]);
        }
    }

    #[test]
    fn a_node_without_a_vote_makes_no_majority_and_both_sets_of_a_change_need_one() {
        let mut cut = matrix(3, &Nodes::new(), |from, to| from + to != 5);
        assert_eq!(chosen(&cut), Some(nodes(3, 0b011)));
        let joint = BTreeSet::from([nodes(3, 0b111), nodes(3, 0b100)]);
        assert_eq!(choose(&cut, &joint), Some(nodes(3, 0b101)));
        cut.get_mut(&NodeId(1)).unwrap().votes = false;
        assert_eq!(chosen(&cut), None);
    }
}
