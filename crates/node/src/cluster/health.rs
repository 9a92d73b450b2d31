//! The health checks of a node, from which `admin/probes.rs` serves the probes.
//!
//! Setters are cheap (a mutex held for a comparison) and may be called from any task at any rate.
//! The checks that startup must complete fail until they are set, so a node is never ready by
//! default. The checks for memory and disk space make a node unready only while a peer can take its
//! clients, because all replicas may be short together (decision 0064).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Mutex, MutexGuard};

/// One condition of readiness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Check {
    /// The local log has been replayed.
    Startup,
    /// Every shard has a leader that this node knows, confirmed within two election timeouts.
    Leaders,
    /// This node holds its lease.
    Lease,
    /// This node has applied what was committed when it started.
    CaughtUp,
    /// The listeners accept clients.
    Listeners,
    /// No drain or shutdown has been requested.
    Draining,
    /// Disk space is sufficient.
    Disk,
    /// There is enough memory for more clients.
    Memory,
    /// Nothing prevents this node from participating in its cluster.
    Membership,
    /// This node can reach the leaders, and is not partitioned from a serving majority.
    Reachability,
    /// Writes to the Raft log complete.
    Fsync,
    /// This node is neither too slow nor unsteady.
    Responsive,
    /// The bridges and sinks queue their messages.
    Bridges,
    /// No client has waited long for an acknowledgement.
    Progress,
}

impl Check {
    const ALL: [Self; 14] = [
        Self::Startup,
        Self::Leaders,
        Self::Lease,
        Self::CaughtUp,
        Self::Listeners,
        Self::Draining,
        Self::Disk,
        Self::Memory,
        Self::Membership,
        Self::Reachability,
        Self::Fsync,
        Self::Responsive,
        Self::Bridges,
        Self::Progress,
    ];

    /// Returns whether the check passes until a failure is reported.
    fn passes_initially(self) -> bool {
        matches!(
            self,
            Self::Draining
                | Self::Disk
                | Self::Memory
                | Self::Membership
                | Self::Reachability
                | Self::Fsync
                | Self::Responsive
                | Self::Bridges
                | Self::Progress
        )
    }

    /// Returns whether all nodes may fail the check together, and can serve even so.
    fn is_waivable(self) -> bool {
        matches!(
            self,
            Self::Disk | Self::Memory | Self::Responsive | Self::Progress
        )
    }

    fn name(self) -> &'static str {
        match self {
            Self::Startup => "startup",
            Self::Leaders => "leaders",
            Self::Lease => "lease",
            Self::CaughtUp => "caught_up",
            Self::Listeners => "listeners",
            Self::Draining => "draining",
            Self::Disk => "disk",
            Self::Memory => "memory",
            Self::Membership => MEMBERSHIP,
            Self::Reachability => "reachability",
            Self::Fsync => "fsync",
            Self::Responsive => RESPONSIVE,
            Self::Bridges => "bridges",
            Self::Progress => PROGRESS,
        }
    }
}

/// The name of [`Check::Membership`], used to find that check in the status of another node.
pub(crate) const MEMBERSHIP: &str = "membership";
/// The name of [`Check::Responsive`].
pub(crate) const RESPONSIVE: &str = "responsive";
/// The name of [`Check::Progress`].
pub(crate) const PROGRESS: &str = "progress";

/// The current result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CheckReport {
    /// The name of the check in `/readyz?verbose`.
    pub(crate) name: &'static str,
    /// Whether the check passes now.
    pub(crate) ok: bool,
    /// When it last changed between passing and failing.
    pub(crate) since: SystemTime,
    /// Why it fails; empty when it passes.
    pub(crate) reason: String,
    /// Whether the node is ready even if the check fails.
    is_waived: bool,
}

impl CheckReport {
    /// Returns whether this check makes the node unready.
    pub(crate) fn blocks_readiness(&self) -> bool {
        !self.ok && !self.is_waived
    }
}

/// Why the liveness probe fails.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LivenessError {
    /// The watchdog task has not run for this long.
    #[error("the async runtime has been stalled for {} s", .0.as_secs())]
    RuntimeStalled(Duration),
    /// An fsync has been pending for this long.
    #[error("an fsync has been pending for {} s", .0.as_secs())]
    FsyncStalled(Duration),
}

/// A watchdog tick older than this means that the runtime is stalled.
const TICK_AGE_MAX: Duration = Duration::from_secs(10);
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// An fsync pending for longer than this means that the disk is stalled.
const FSYNC_AGE_MAX: Duration = Duration::from_secs(60);

type FsyncAge = Box<dyn Fn() -> Duration + Send + Sync>;

/// The health of one node. Share it as `Arc<Health>`.
pub(crate) struct Health {
    /// In the order of [`Check::ALL`].
    checks: Mutex<[CheckReport; 14]>,
    created: Instant,
    /// When the watchdog last ticked, milliseconds after `created`.
    ticked_ms: AtomicU64,
    fsync_age: OnceLock<FsyncAge>,
}

impl Default for Health {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Health {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Health")
            .field("checks", &self.checks())
            .finish_non_exhaustive()
    }
}

impl Health {
    /// Creates the health of a starting node: the checks that startup must complete fail, and the
    /// others pass.
    pub(crate) fn new() -> Self {
        let since = SystemTime::now();
        let checks = Check::ALL.map(|check| CheckReport {
            name: check.name(),
            ok: check.passes_initially(),
            since,
            reason: if check.passes_initially() {
                String::new()
            } else {
                "starting".to_owned()
            },
            is_waived: check.is_waivable(),
        });
        Self {
            checks: Mutex::new(checks),
            created: Instant::now(),
            ticked_ms: AtomicU64::new(0),
            fsync_age: OnceLock::new(),
        }
    }

    /// Marks the check as passing.
    pub(crate) fn pass(&self, check: Check) {
        self.set(check, "");
    }

    /// Marks the check as failing. `reason` is shown to operators and should not be empty.
    pub(crate) fn fail(&self, check: Check, reason: &str) {
        self.set(check, if reason.is_empty() { "failed" } else { reason });
    }

    /// Records whether a peer without pressure can take this node's clients. Only then is this
    /// node unready for being slow or stalled, or short of memory or disk space.
    pub(crate) fn set_has_alternative(&self, has_alternative: bool) {
        for (check, report) in Check::ALL.iter().zip(self.checks().iter_mut()) {
            report.is_waived = check.is_waivable() && !has_alternative;
        }
    }

    /// Records that the log is replayed and the listeners are bound: `/startupz` now returns 200.
    pub(crate) fn started(&self) {
        self.pass(Check::Startup);
    }

    /// Marks the node as not ready because a drain has started.
    pub(crate) fn draining(&self) {
        self.fail(Check::Draining, "the node is draining or shutting down");
    }

    /// Records that the drain is complete. The node remains not ready.
    pub(crate) fn drained(&self) {
        self.fail(Check::Draining, "the node is drained");
    }

    /// Records that the drain was canceled.
    pub(crate) fn undrained(&self) {
        self.pass(Check::Draining);
    }

    /// Registers the function that returns the age of the oldest pending fsync (zero if there is
    /// none), for `/livez`. Only the first call has an effect.
    pub(crate) fn watch_fsyncs(&self, age: impl Fn() -> Duration + Send + Sync + 'static) {
        self.fsync_age.set(Box::new(age)).ok();
    }

    /// Starts the task whose ticks show that the runtime makes progress. It ends when `self` is
    /// dropped.
    pub(crate) fn spawn_watchdog(self: &Arc<Self>) -> tokio::task::JoinHandle<()> {
        let health = Arc::downgrade(self);
        tokio::spawn(async move {
            let mut interval = tokio::time::interval(TICK_INTERVAL);
            interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                interval.tick().await;
                let Some(health) = health.upgrade() else {
                    return;
                };
                health.tick();
            }
        })
    }

    /// Checks liveness. The result never depends on the quorum, because a restart cannot restore
    /// one.
    ///
    /// # Errors
    /// The runtime or the disk is stalled.
    pub(crate) fn live(&self) -> Result<(), LivenessError> {
        let ticked = Duration::from_millis(self.ticked_ms.load(Ordering::Relaxed));
        let tick_age = self.created.elapsed().saturating_sub(ticked);
        if tick_age > TICK_AGE_MAX {
            return Err(LivenessError::RuntimeStalled(tick_age));
        }
        let fsync_age = self.fsync_age.get().map_or(Duration::ZERO, |age| age());
        if fsync_age > FSYNC_AGE_MAX {
            return Err(LivenessError::FsyncStalled(fsync_age));
        }
        Ok(())
    }

    /// Returns whether [`started`](Self::started) was called.
    pub(crate) fn is_started(&self) -> bool {
        self.checks()
            .iter()
            .any(|report| report.name == Check::Startup.name() && report.ok)
    }

    /// Returns the reason why this node is not participating in its cluster, if any.
    pub(crate) fn membership_failure(&self) -> Option<String> {
        let checks = self.checks();
        let membership = checks
            .iter()
            .find(|report| report.name == MEMBERSHIP && !report.ok);
        membership.map(|report| report.reason.clone())
    }

    /// Returns whether this node is draining, and can still serve the clients that it has.
    pub(crate) fn is_only_draining(&self) -> bool {
        let checks = self.checks();
        let mut failing = Check::ALL
            .iter()
            .zip(checks.iter())
            .filter(|(_, report)| !report.ok);
        failing.clone().any(|(check, _)| *check == Check::Draining)
            && failing.all(|(check, _)| {
                matches!(check, Check::Draining | Check::Listeners) || check.is_waivable()
            })
    }

    /// Returns whether every check passes or is waived.
    pub(crate) fn is_ready(&self) -> bool {
        !self.checks().iter().any(CheckReport::blocks_readiness)
    }

    /// Returns all checks, in a fixed order.
    pub(crate) fn reports(&self) -> Vec<CheckReport> {
        self.checks().to_vec()
    }

    fn set(&self, check: Check, reason: &str) {
        let mut checks = self.checks();
        let Some(report) = checks.iter_mut().find(|report| report.name == check.name()) else {
            return;
        };
        if report.reason == reason {
            return;
        }
        let ok = reason.is_empty();
        if report.ok != ok {
            report.since = SystemTime::now();
            log_transition(check, reason);
        }
        report.ok = ok;
        reason.clone_into(&mut report.reason);
    }

    fn tick(&self) {
        let ms = u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.ticked_ms.store(ms, Ordering::Relaxed);
    }

    fn checks(&self) -> MutexGuard<'_, [CheckReport; 14]> {
        self.checks.lock()
    }
}

/// Logs a transition of a check, at a level that reflects its urgency.
fn log_transition(check: Check, reason: &str) {
    let name = check.name();
    match check {
        _ if reason.is_empty() => tracing::info!(check = name, "readiness check passed"),
        // A drain is requested by the operator, and `join::report` logs membership failures itself.
        Check::Draining | Check::Membership | Check::Bridges => {
            tracing::info!(check = name, reason, "readiness check failed")
        }
        Check::Lease => {
            tracing::error!(
                check = name,
                reason,
                "readiness check failed; not serving clients"
            );
        }
        Check::Startup
        | Check::Leaders
        | Check::CaughtUp
        | Check::Listeners
        | Check::Disk
        | Check::Reachability
        | Check::Fsync
        | Check::Responsive
        | Check::Progress
        | Check::Memory => tracing::warn!(check = name, reason, "readiness check failed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_ready_when_every_check_was_passed_and_none_failed_since() {
        let health = Health::new();
        assert!(!health.is_ready() && !health.is_started());
        for check in Check::ALL {
            health.pass(check);
        }
        assert!(health.is_ready() && health.is_started());
        health.fail(Check::Lease, "2 of 3 nodes are silent");
        assert!(!health.is_ready() && health.is_started());
        let lease = health
            .reports()
            .into_iter()
            .find(|report| report.name == "lease")
            .unwrap();
        assert_eq!(
            (lease.ok, lease.reason.as_str()),
            (false, "2 of 3 nodes are silent")
        );
    }

    #[test]
    fn a_short_resource_makes_a_node_unready_only_while_it_has_an_alternative() {
        let health = Health::new();
        for check in Check::ALL {
            health.pass(check);
        }
        for resource in [Check::Memory, Check::Disk] {
            health.fail(resource, "short");
            assert!(health.is_ready());
            health.set_has_alternative(true);
            assert!(!health.is_ready());
            health.set_has_alternative(false);
            assert!(health.is_ready() && health.reports().iter().any(|report| !report.ok));
            health.pass(resource);
        }
    }

    #[test]
    fn since_changes_only_between_passing_and_failing() {
        let health = Health::new();
        health.fail(Check::Lease, "one");
        let first = health.reports();
        health.fail(Check::Lease, "two");
        let second = health.reports();
        assert_eq!(first[2].since, second[2].since);
        assert_eq!(second[2].reason, "two");
    }

    #[test]
    fn a_stalled_fsync_ends_liveness_but_a_lost_quorum_does_not() {
        let health = Health::new();
        health.fail(Check::Lease, "no quorum");
        assert_eq!(health.live(), Ok(()));
        health.watch_fsyncs(|| Duration::from_secs(61));
        assert!(health.live().unwrap_err().to_string().contains("fsync"));
    }
}
