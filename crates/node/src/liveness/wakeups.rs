//! Wakes the connections when the lease, the drain stage or the access policy changes, so that none of
//! them waits on a list that all share.

use std::time::Duration;

use tokio::time::sleep;

use crate::delivery::registry::Registry;
use crate::liveness::Monitor;

/// The time between two wakeups for the policy, per connection. It is about ten times what a
/// connection needs to apply a change that does not concern it.
const POLICY_INTERVAL_PER_CONNECTION: Duration = Duration::from_micros(50);
/// Bounds how long an idle client stays connected after it has lost its access.
const POLICY_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Wakes the connections after each change. Never returns.
pub(super) async fn run(monitor: &Monitor, registry: &Registry) {
    tokio::join!(
        follow_lease_and_drain(monitor, registry),
        follow_policy_for_workers(monitor, registry),
        follow_policy(monitor, registry)
    );
}

async fn follow_lease_and_drain(monitor: &Monitor, registry: &Registry) {
    let mut lease = monitor.cluster.liveness.lease.watch();
    let mut stage = monitor.membership.drain.watch();
    loop {
        registry.announce();
        // The senders live as long as the broker.
        tokio::select! {
            _ = lease.changed() => {}
            _ = stage.changed() => {}
        }
    }
}

/// The rights of a worker decide where the messages of other clients go, so even an idle worker must
/// leave or rejoin its groups immediately.
async fn follow_policy_for_workers(monitor: &Monitor, registry: &Registry) {
    let mut policy = monitor.cluster.dispatch.access.subscribe();
    while policy.changed().await.is_ok() {
        registry.announce_to_workers();
    }
}

/// Changes in quick succession share a wakeup. Otherwise a script that adds users or bans would cost
/// their number times the number of connections. The delay grants no access, because a connection
/// checks the policy itself before each packet and each delivery.
async fn follow_policy(monitor: &Monitor, registry: &Registry) {
    let mut policy = monitor.cluster.dispatch.access.subscribe();
    loop {
        registry.announce();
        sleep(policy_interval(registry.connection_count())).await;
        // The sender lives as long as the broker.
        drop(policy.changed().await);
    }
}

fn policy_interval(connections: usize) -> Duration {
    let connections = u32::try_from(connections).unwrap_or(u32::MAX);
    POLICY_INTERVAL_PER_CONNECTION
        .saturating_mul(connections)
        .min(POLICY_INTERVAL_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_grows_with_the_connections_up_to_a_limit() {
        let interval_ms = |connections| policy_interval(connections).as_millis();
        assert_eq!(
            [0, 20, 20_000, 100_000, 200_000, usize::MAX].map(interval_ms),
            [0, 1, 1_000, 5_000, 5_000, 5_000]
        );
    }
}
