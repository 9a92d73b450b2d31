//! The state that the tasks of a node share, and simple queries on it.

use std::sync::Arc;

use crate::access::login_cache::Logins;
use crate::access::will_author::WillCheck;
use crate::access::{self, AccessPolicy};
use crate::cluster::Cluster;
use crate::cluster::bridges::Bridges;
use crate::cluster::groups::Groups;
use crate::cluster::message_ages::MessageAges;
use crate::cluster::provider_keys::ProviderKeys;
use crate::cluster::sinks::Sinks;
use crate::config::{AclRule, AuthConfig, Config};
use crate::error::StartError;
use crate::membership::Membership;
use crate::resources::Resources;
use crate::transport::TlsStore;

/// The state shared by all tasks of a node.
#[derive(Debug)]
pub(crate) struct Broker {
    /// The configuration that the node has started with.
    pub(crate) config: Arc<Config>,
    /// Logins in progress, and failed logins.
    pub(crate) logins: Logins,
    /// Certificates of the listeners and of the cluster port.
    pub(crate) tls: Arc<TlsStore>,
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
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) resources: Arc<Resources>,
    pub(crate) membership: Arc<Membership>,
}

impl Broker {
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
