//! Decides when the queues of the shards pause every publisher of a node.
//!
//! A full queue pauses only the connections that add to it, so that one slow shard does not stop other
//! traffic. A connection learns of the full queue by adding a message, and thousands of such messages need
//! a limit of their own.

use raft_store::ShardId;

/// The queues may together exceed their limits by the limit for buffers, divided by this number. On its way
/// to disk, a queued message is copied several times.
const BUFFERS_DIVISOR: usize = 4;

/// Returns the shard with the largest excess if the total is too much for a node whose limit for buffers is
/// `buffers_max`. Each of the `queues` has the bytes by which that queue exceeds its own limit.
pub(super) fn fullest_shard(
    queues: impl Iterator<Item = (ShardId, usize)>,
    buffers_max: usize,
) -> Option<ShardId> {
    let (mut total, mut largest, mut fullest) = (0_usize, 0, None);
    for (shard, excess) in queues {
        total = total.saturating_add(excess);
        if excess > largest {
            (largest, fullest) = (excess, Some(shard));
        }
    }
    if total >= buffers_max / BUFFERS_DIVISOR {
        fullest
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_excess_of_all_shards_counts_together() {
        let fullest =
            |excesses: [usize; 3], max| fullest_shard((0..).map(ShardId).zip(excesses), max);
        assert_eq!(fullest([30, 40, 29], 400), None);
        assert_eq!(fullest([30, 40, 30], 400), Some(ShardId(1)));
        // No queue is full, so a wait for one would end at once.
        assert_eq!(fullest([0, 0, 0], 0), None);
    }
}
