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
/// How many connections are woken together for the policy. Other clients wait until these have applied it.
const POLICY_BATCH_CONNECTIONS: usize = 256;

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
/// their number times the number of connections. The wakeups are spread over the interval, because a
/// client with many groups takes long to apply a change. The delay grants no access, because a
/// connection checks the policy itself before each packet and each delivery.
async fn follow_policy(monitor: &Monitor, registry: &Registry) {
    let mut policy = monitor.cluster.dispatch.access.subscribe();
    loop {
        announce_in_batches(registry).await;
        // The sender lives as long as the broker.
        drop(policy.changed().await);
    }
}

/// Wakes every open connection once, and takes the interval for their number.
async fn announce_in_batches(registry: &Registry) {
    // A mailbox is looked up when its turn comes, so that this list keeps no closed connection in memory.
    let connections = registry.connections();
    let batches = connections.chunks(POLICY_BATCH_CONNECTIONS);
    let count = u32::try_from(batches.len()).unwrap_or(u32::MAX);
    let interval = policy_interval(connections.len());
    let pause = interval.checked_div(count).unwrap_or_default();
    for batch in batches {
        for mailbox in batch.iter().filter_map(|id| registry.mailbox(*id)) {
            mailbox.announce();
        }
        sleep(pause).await;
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
    use std::sync::Arc;

    use tokio::time::Instant;

    use super::*;
    use crate::delivery::backlog::LiveLimits;
    use crate::delivery::mailbox::Mailbox;
    use crate::delivery::pressure::Pressure;

    #[tokio::test]
    async fn every_connection_is_woken_for_the_policy_but_only_one_batch_at_a_time() {
        let pressure = Pressure::new(1 << 20);
        let registry = Registry::new(&pressure.budget);
        let limits = LiveLimits {
            messages_max: 1,
            bytes_max: 1,
        };
        let mut mailboxes = Vec::new();
        for _ in 0..=POLICY_BATCH_CONNECTIONS {
            let mailbox = Arc::new(Mailbox::new(limits, &pressure));
            registry.open(&mailbox);
            mailbox.take_state_change();
            mailboxes.push(mailbox);
        }
        let newly_woken = || mailboxes.iter().filter(|it| it.take_state_change()).count();

        let started = Instant::now();
        let mut announcing = std::pin::pin!(announce_in_batches(&registry));
        assert!(futures::poll!(&mut announcing).is_pending());
        assert_eq!(newly_woken(), POLICY_BATCH_CONNECTIONS);
        announcing.await;
        assert_eq!(newly_woken(), 1);
        assert!(started.elapsed() >= policy_interval(mailboxes.len()));
    }

    #[test]
    fn the_interval_grows_with_the_connections_up_to_a_limit() {
        let interval_ms = |connections| policy_interval(connections).as_millis();
        assert_eq!(
            [0, 20, 20_000, 100_000, 200_000, usize::MAX].map(interval_ms),
            [0, 1, 1_000, 5_000, 5_000, 5_000]
        );
    }
}
