//! Cluster-wide settings that operators change at run time, such as users and ACL rules.
//!
//! Invariant: once a change is reported as complete, no node authorizes anything under the previous
//! settings. Every node has either applied the change or cannot serve until it has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use codec::Utf8;
use raft_store::{Command, Refusal, Response, SettingChange, Settings, ShardId};
use tokio::time::{sleep, timeout};

use crate::access;
use crate::access::users::ClusterUser;
use crate::cluster::broker::Broker;
use crate::cluster::change_error::ChangeError;
use crate::cluster::upgrade::{self, WITH_SETTINGS};
use crate::config::FirstUser;
use crate::delivery::seen::Seen;

/// Timeout of a settings change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of settings. Every node holds them in memory, and each change copies the list.
const SETTINGS_MAX: usize = 200_000;

/// New values by name; `None` removes the setting.
pub(crate) type Wanted = BTreeMap<Utf8, Option<Bytes>>;

impl Broker {
    /// Returns the settings in effect on this node.
    pub(crate) fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.access().users.settings)
    }

    /// Changes settings, and waits until they are in effect on all nodes. `change` computes the new
    /// values from the current settings, and is called again if another change is committed first.
    ///
    /// # Errors
    /// `change` fails, the settings limit is reached, the cluster version is too low, or the change
    /// is not confirmed in time.
    pub(crate) async fn change_settings(
        &self,
        change: impl Fn(&Settings) -> Result<Wanted, ChangeError>,
    ) -> Result<(), ChangeError> {
        let changed = async {
            // The last proposed values: they may have been applied even if the response was lost.
            let mut proposed: Option<Wanted> = None;
            loop {
                let settings = self.settings();
                let is_done = proposed
                    .take()
                    .is_some_and(|wanted| is_applied(&settings, &wanted));
                if is_done {
                    return Ok(());
                }
                let wanted = change(&settings)?;
                if is_applied(&settings, &wanted) {
                    return Ok(());
                }
                if settings.len().saturating_add(wanted.len()) > SETTINGS_MAX {
                    return Err(ChangeError::TooManySettings { max: SETTINGS_MAX });
                }
                let changes = changes(&settings, &wanted);
                let command = [Command::SetSettings(changes.clone())];
                self.require_version(WITH_SETTINGS, "changing users, ACL rules or traces")
                    .await?;
                if let Ok(responses) = self.propose_idempotent(ShardId::ZERO, &command).await
                    && responses.first() != Some(&Response::Refused(Refusal::OtherSettings))
                {
                    self.wait_until_known(&changes).await;
                    return Ok(());
                }
                proposed = Some(wanted);
                sleep(RETRY_DELAY).await;
            }
        };
        let done = async {
            changed.await?;
            self.wait_until_in_force(ShardId::ZERO).await;
            Ok(())
        };
        timeout(CHANGE_TIMEOUT, done)
            .await
            .map_err(|_elapsed| ChangeError::SettingsTimeout)?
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

    /// Waits until this node has applied the change, or a later one.
    async fn wait_until_known(&self, changes: &[SettingChange]) {
        let mut access = self.dispatch.access.subscribe();
        let is_known = |access: &Arc<access::AccessPolicy>| {
            let settings = &access.users.settings;
            let mut changes = changes.iter();
            changes.all(|change| version(settings, &change.name) != change.replaces)
        };
        // The sender lives as long as the broker.
        drop(access.wait_for(is_known).await);
    }

    /// Waits until every serving node has seen the changes that this node has seen in `shard`.
    pub(crate) async fn wait_until_in_force(&self, shard: ShardId) {
        let mut seen = self.dispatch.routes.seen();
        seen.subscription_index.retain(|other, _| *other == shard);
        let needed = Seen {
            announced: BTreeMap::new(),
            ..seen
        };
        while !self.visibility.seen(self, &needed).await {
            sleep(RETRY_DELAY).await;
        }
    }
}

fn is_applied(settings: &Settings, wanted: &Wanted) -> bool {
    wanted
        .iter()
        .all(|(name, value)| settings.get(name).map(|setting| &setting.value) == value.as_ref())
}

fn version(settings: &Settings, name: &Utf8) -> u64 {
    settings.get(name).map_or(0, |setting| setting.version)
}

/// Returns the changes needed to turn `settings` into `wanted`.
fn changes(settings: &Settings, wanted: &Wanted) -> Vec<SettingChange> {
    let differ = wanted.iter().filter(|(name, value)| {
        settings.get(*name).map(|setting| &setting.value) != value.as_ref()
    });
    let changes = differ.map(|(name, value)| SettingChange {
        name: name.clone(),
        replaces: version(settings, name),
        value: value.clone(),
    });
    changes.collect()
}

/// Creates `auth.first_user` if the cluster has no users.
pub(crate) async fn create_first_user(broker: Arc<Broker>) {
    let Some(FirstUser { name, password }) = &broker.config.auth.first_user else {
        return;
    };
    // Wait for an upgrade to be finalized instead of forcing it.
    while broker.serving().is_none() || upgrade::version(&broker).active < WITH_SETTINGS {
        sleep(RETRY_DELAY).await;
    }
    let hash = broker.hash_password(password.clone()).await;
    let (Some(hash), Some(setting)) = (hash, ClusterUser::setting(name)) else {
        tracing::error!(
            user = name,
            "failed to create auth.first_user: invalid name, or the password could not be hashed"
        );
        return;
    };
    let groups = Vec::new();
    let value = serde_json::to_vec(&ClusterUser { hash, groups }).unwrap_or_default();
    let create = |settings: &Settings| {
        let has_users = ClusterUser::all_from(settings, "").next().is_some();
        let first = (setting.clone(), Some(Bytes::from(value.clone())));
        Ok((!has_users).then_some(first).into_iter().collect())
    };
    while let Err(refused) = broker.change_settings(create).await {
        tracing::warn!(%refused, "failed to create auth.first_user; retrying");
    }
    tracing::info!(
        user = name,
        "auth.first_user created, or skipped because users already exist"
    );
}
