//! Pauses the publishers while the outboxes or pending fan-outs are too large.

use std::sync::Arc;
use std::time::Duration;

use raft_store::Machine;

use crate::base::thresholds::Threshold;
use crate::base::ticks;
use crate::resources::Resources;

/// Interval at which [`Threshold::OutboxBytes`] is checked. What arrives within it can exceed that.
const LIMIT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Monitors the outboxes and pending fan-outs of the local replicas. Above the limit, every PUBLISH
/// waits. Messages that wait for the members of a group do not count, or a few slow groups would pause
/// all publishers; the leader assigns them only as fast as the members take them.
pub(crate) async fn watch_bound(resources: Arc<Resources>) {
    loop {
        let largest = |size: fn(&Machine) -> u64| {
            let sizes = resources
                .cluster
                .shards
                .iter()
                .map(|shard| shard.with_machine(size));
            sizes.max().unwrap_or(0)
        };
        let fan_out_bytes = largest(Machine::fan_out_bytes);
        resources.overload.set_fan_out_bytes(fan_out_bytes);
        let full = largest(Machine::outbox_transit_bytes).max(fan_out_bytes)
            > Threshold::OutboxBytes.get_u64();
        resources
            .outbox_full
            .send_if_modified(|known| std::mem::replace(known, full) != full);
        ticks::pause(LIMIT_CHECK_INTERVAL).await;
    }
}
