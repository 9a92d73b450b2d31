//! An immutable snapshot of the authentication and authorization settings: the files in `[auth]`,
//! the `[[acl]]` rules, and the users and ACL rules stored in the cluster. A reload, or a change in
//! the cluster, replaces the snapshot.

use std::sync::Arc;

use raft_store::Settings;

use crate::access::bans::Bans;
use crate::access::http_auth::LoginService;
use crate::access::jwt::Tokens;
use crate::access::passwords::Passwords;
use crate::access::refused::Refused;
use crate::access::rules;
use crate::access::scram::Scram;
use crate::access::scram_file::ScramUsers;
use crate::access::users::Users;
use crate::config::{AclRule, AnonymousAccess, AuthConfig};
use crate::error::StartError;
use crate::metrics::causes::RejectCause;
use crate::transport::Origin;

/// The credentials, bans and ACL rules in effect.
#[derive(Debug)]
pub(crate) struct AccessPolicy {
    anonymous: AnonymousAccess,
    pub(crate) users: Users,
    pub(crate) tokens: Option<Arc<Tokens>>,
    pub(crate) scram: Option<Arc<Scram>>,
    /// Authenticates the users that the broker does not know.
    pub(crate) service: Option<Arc<LoginService>>,
    bans: Arc<Bans>,
    /// The rules of `[[acl]]`, in order.
    configured: Arc<[AclRule]>,
    /// All rules: those of `[[acl]]`, then those of the cluster.
    pub(crate) rules: Vec<AclRule>,
}

impl AccessPolicy {
    /// Reads every file in `[auth]`, and combines them with the `[[acl]]` rules.
    ///
    /// # Errors
    /// A file cannot be read or is invalid.
    pub(crate) fn load(auth: &AuthConfig, rules: &[AclRule]) -> Result<Self, StartError> {
        let passwords = auth.password_file.as_deref().map(Passwords::read);
        let service = auth.http.as_ref().map(LoginService::new);
        let bans = auth.ban_file.as_deref().map(Bans::read);
        let scram = auth.scram_file.as_deref().map(|path| {
            Scram::new(ScramUsers::read(path)?)
                .map_err(|error| StartError::failed("cannot initialize SCRAM-SHA-256", error))
        });
        Ok(Self {
            anonymous: auth.anonymous,
            users: Users {
                file: passwords.transpose()?.map(Arc::new),
                settings: Arc::default(),
            },
            tokens: Tokens::read(&auth.jwt)?.map(Arc::new),
            scram: scram.transpose()?.map(Arc::new),
            service: service.transpose()?.map(Arc::new),
            bans: Arc::new(bans.transpose()?.unwrap_or_default()),
            configured: rules.into(),
            rules: rules.to_vec(),
        })
    }

    /// Returns a copy of this policy with the cluster's users and ACL rules replaced by `settings`.
    pub(crate) fn with_settings(&self, settings: &Arc<Settings>) -> Self {
        let mut rules = self.configured.to_vec();
        rules.extend(rules::from_settings(settings));
        Self {
            anonymous: self.anonymous,
            users: Users {
                file: self.users.file.clone(),
                settings: Arc::clone(settings),
            },
            tokens: self.tokens.clone(),
            scram: self.scram.clone(),
            service: self.service.clone(),
            bans: Arc::clone(&self.bans),
            configured: Arc::clone(&self.configured),
            rules,
        }
    }

    /// Returns the `[[acl]]` rules.
    pub(crate) fn configured_rules(&self) -> &[AclRule] {
        &self.configured
    }

    /// Returns whether an anonymous client from `origin` is admitted.
    pub(crate) fn admits_anonymous(&self, origin: &Origin) -> bool {
        match self.anonymous {
            AnonymousAccess::Loopback => origin.is_local,
            AnonymousAccess::Always => true,
            AnonymousAccess::Never => false,
        }
    }

    /// Returns whether the username and password in CONNECT are checked.
    pub(crate) fn checks_passwords(&self) -> bool {
        self.users.are_configured() || self.tokens.is_some() || self.service.is_some()
    }

    /// Checks a client against the ban file.
    ///
    /// # Errors
    /// The client identifier, the username or the address is banned.
    pub(crate) fn check_bans(
        &self,
        client_id: &str,
        user: Option<&str>,
        origin: &Origin,
    ) -> Result<(), Refused> {
        let is_banned = self.bans.has_client(client_id, origin.address.ip())
            || user.is_some_and(|user| self.bans.has_user(user));
        if !is_banned {
            return Ok(());
        }
        Err(Refused::of(RejectCause::Banned))
    }

    /// Logs `message` with the number of users, keys, bans and rules.
    pub(crate) fn log_summary(&self, message: &'static str) {
        tracing::info!(
            users = self.users.file.as_ref().map(|passwords| passwords.len()),
            scram_users = self.scram.as_ref().map(|scram| scram.len()),
            token_keys = self.tokens.as_ref().map(|tokens| tokens.len()),
            bans = self.bans.len(),
            rules = self.rules.len(),
            "{message}"
        );
    }
}
