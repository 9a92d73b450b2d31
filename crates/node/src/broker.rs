//! The state that the tasks of a node share, and simple queries on it.

use std::sync::{Arc, OnceLock};

use tokio::sync::watch;

use crate::access::login_cache::Logins;
use crate::access::will_author::WillCheck;
use crate::access::{self, AccessPolicy};
use crate::cluster::Cluster;
use crate::cluster::bridges::Bridges;
use crate::cluster::disk::Disk;
use crate::cluster::drain::Drain;
use crate::cluster::groups::Groups;
use crate::cluster::histories::Histories;
use crate::cluster::message_ages::MessageAges;
use crate::cluster::overload::Overload;
use crate::cluster::progress::Stalls;
use crate::cluster::provider_keys::ProviderKeys;
use crate::cluster::responsiveness::Responsiveness;
use crate::cluster::sinks::Sinks;
use crate::cluster::upgrade::Upgrade;
use crate::config::{AclRule, AuthConfig, Config, LimitsConfig};
use crate::delivery::pressure::Pressure;
use crate::error::StartError;
use crate::transport::TlsStore;

/// The state shared by all tasks of a node.
#[derive(Debug)]
pub(crate) struct Broker {
    /// The configuration that the node has started with.
    pub(crate) config: Arc<Config>,
    /// Peers with a different history, and whether this node is excluded as a result.
    pub(crate) histories: Histories,
    /// Slow subscribers, and the memory that all connections share.
    pub(crate) pressure: Arc<Pressure>,
    /// The memory pressure of this node, and the CONNECT packets that wait.
    pub(crate) overload: Overload,
    /// Set while an outbox of this node's replicas exceeds its size limit.
    pub(crate) outbox_full: watch::Sender<bool>,
    /// Logins in progress, and failed logins.
    pub(crate) logins: Logins,
    /// Certificates of the listeners and of the cluster port.
    pub(crate) tls: Arc<TlsStore>,
    /// The drain state of this node.
    pub(crate) drain: Drain,
    /// Whether this node is slow or unsteady.
    pub(crate) responsiveness: Responsiveness,
    /// The connections that make no progress.
    pub(crate) stalls: Stalls,
    /// Whether disk space is low.
    pub(crate) disk: Disk,
    /// When the stored messages arrived.
    pub(crate) ages: MessageAges,
    /// What this node has observed of the shared subscriptions.
    pub(crate) groups: Groups,
    /// The refreshes of the keys from `auth.jwt.jwks_url`.
    pub(crate) provider_keys: ProviderKeys,
    /// The status of the bridges on this node.
    pub(crate) bridges: Bridges,
    /// The status of the sinks on this node.
    pub(crate) sinks: Sinks,
    /// The state of an upgrade that is not finalized yet.
    pub(crate) upgrade: Upgrade,
    /// If set, the reason why this process must exit immediately and not be restarted unchanged.
    pub(crate) fatal_error: OnceLock<String>,
    pub(crate) cluster: Arc<Cluster>,
}

impl Broker {
    /// Applies new limits to subsequent CONNECTs, retained messages, buffers and persistent queues.
    /// Existing connections keep the other limits that they started with.
    pub(crate) fn set_limits(&self, limits: &LimitsConfig) {
        if *self.cluster.limits() == *limits {
            return;
        }
        self.cluster.limits.send_replace(Arc::new(limits.clone()));
        self.overload.set_limits(limits);
        let buffers_max = usize::try_from(limits.buffers_max_bytes).unwrap_or(usize::MAX);
        self.pressure.budget.set_max(buffers_max);
    }

    /// Returns whether an outbox exceeds its size limit, in which case publishers must wait.
    pub(crate) fn is_outbox_full(&self) -> bool {
        *self.outbox_full.borrow()
    }

    /// Waits until no outbox is full. Cancel-safe.
    pub(crate) async fn outbox_ready(&self) {
        let mut outbox_full = self.outbox_full.subscribe();
        // The sender lives as long as the broker.
        drop(outbox_full.wait_for(|full| !full).await);
    }

    /// Makes every connection check its credentials again.
    pub(crate) fn recheck_access(&self) {
        self.cluster
            .dispatch
            .access
            .send_modify(|access| *access = Arc::new(AccessPolicy::clone(access)));
    }

    /// Returns the check for wills under `policy`.
    pub(crate) fn will_check<'a>(&'a self, policy: &'a AccessPolicy) -> WillCheck<'a> {
        WillCheck {
            policy,
            tls: &self.tls,
        }
    }

    /// Reloads the access files and applies them together with `rules`, including to connected
    /// clients. Clients that would no longer be admitted are disconnected, and messages that are no
    /// longer authorized are neither accepted nor delivered.
    ///
    /// # Errors
    /// A file is invalid; the current policy stays in effect.
    pub(crate) fn reload_access(
        &self,
        auth: &AuthConfig,
        rules: &[AclRule],
    ) -> Result<(), StartError> {
        let loaded = AccessPolicy::load(auth, rules)?;
        self.cluster.dispatch.access.send_modify(|access| {
            *access = Arc::new(access.with_configuration(loaded));
        });
        self.cluster.access().log_summary("access control reloaded");
        Ok(())
    }

    /// Hashes a password for storage once a hashing permit is available. Returns `None` if hashing
    /// fails or the node is stopping.
    pub(crate) async fn hash_password(&self, password: String) -> Option<String> {
        let permit = Arc::clone(&self.logins.hashing)
            .acquire_owned()
            .await
            .ok()?;
        let hashed = tokio::task::spawn_blocking(move || {
            let hash = access::hash_password(&password);
            drop(permit);
            hash
        });
        hashed.await.ok()?.ok()
    }
}
