//! Estimates the age of stored messages. The resolution is the interval of the gauges, and an age is
//! at most the uptime of this node.

use std::collections::BTreeMap;
use std::time::Instant;

use codec::ClientId;
use parking_lot::Mutex;
use raft_store::{Machine, Shard, ShardId};

/// The samples kept per shard. Beyond that, every other one of the older half is removed.
const SAMPLES_MAX: usize = 512;

/// When each shard had assigned which body IDs. Messages carry no timestamp, but IDs only increase.
#[derive(Debug, Default)]
pub(crate) struct MessageAges(Mutex<BTreeMap<ShardId, Vec<(u64, Instant)>>>);

impl MessageAges {
    /// Records the next body ID of a shard.
    pub(crate) fn sample(&self, shard: &Shard) {
        let next_id = shard.with_machine(Machine::next_body_id);
        let mut all = self.0.lock();
        let samples = all.entry(shard.id()).or_default();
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
    pub(crate) fn age_s(&self, shard: ShardId, body: u64) -> u64 {
        let all = self.0.lock();
        let samples = all.get(&shard).map_or(&[][..], Vec::as_slice);
        let first = samples.get(samples.partition_point(|(next_id, _)| *next_id <= body));
        first.map_or(0, |(_, at)| at.elapsed().as_secs())
    }

    /// Returns the age of the oldest message that a session has not completed.
    pub(crate) fn oldest_age_s(&self, shard: &Shard, client_id: &ClientId) -> Option<u64> {
        let (_, oldest) =
            shard.with_machine(|machine| machine.deliveries_from(client_id, 0, 1)?.pop())?;
        // The content of a message that awaits PUBCOMP has been released.
        (oldest.body != 0).then(|| self.age_s(shard.id(), oldest.body))
    }
}
