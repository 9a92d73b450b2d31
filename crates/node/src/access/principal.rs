//! The authenticated identity of a client, and whether it remains valid after a reload.

use std::borrow::Cow;
use std::sync::Arc;

use codec::Utf8;
use tokio::time::Instant;

use crate::access::acl::{Rights, Subject};
use crate::access::credentials::Fingerprint;
use crate::access::policy::AccessPolicy;
use crate::config::AclRule;
use crate::metrics::causes::CloseCause;
use crate::transport::Origin;

/// The authenticated identity of a client.
#[derive(Debug)]
pub(crate) struct Principal {
    /// The username, or `None` for an anonymous client.
    pub(crate) user: Option<Utf8>,
    /// The groups that ACL rules can match.
    pub(crate) groups: Vec<String>,
    /// ACL rules from `auth.http` for this client, which are evaluated before all others.
    pub(crate) rules: Arc<[AclRule]>,
    /// How the client authenticated.
    pub(crate) evidence: Evidence,
}

/// How a client authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The client is anonymous.
    None,
    /// A verified TLS client certificate.
    Certificate,
    /// The client is a bridge of this node.
    Bridge,
    /// A password that matches the hash with this fingerprint.
    Password(Fingerprint),
    /// A password that `auth.http` accepted.
    Service {
        /// When the service requires the connection to be closed.
        expires_at: Option<Instant>,
    },
    /// SCRAM, with the credentials that have this fingerprint.
    Scram(Fingerprint),
    /// A JSON Web Token.
    Token {
        /// The key that signed the token.
        key: Fingerprint,
        /// When the token expires.
        expires_at: Instant,
    },
}

impl Principal {
    /// Returns a principal without a username or groups.
    pub(crate) fn anonymous() -> Self {
        Self {
            user: None,
            groups: Vec::new(),
            rules: Arc::default(),
            evidence: Evidence::None,
        }
    }

    /// Compiles the rights of this principal for a client identifier.
    pub(crate) fn rights(&self, policy: &AccessPolicy, client_id: &str) -> Rights {
        let rules = if self.evidence == Evidence::Bridge {
            Cow::default()
        } else if self.rules.is_empty() {
            Cow::Borrowed(policy.rules.as_slice())
        } else {
            Cow::Owned([&self.rules, policy.rules.as_slice()].concat())
        };
        let subject = Subject {
            user: self.user(),
            client_id,
            groups: &self.groups,
        };
        Rights::new(&rules, subject)
    }

    /// Returns the username, if there is one.
    pub(crate) fn user(&self) -> Option<&str> {
        self.user.as_ref().map(Utf8::as_str)
    }

    /// Returns when the credentials expire, or `None` if they do not.
    pub(crate) fn expires_at(&self) -> Option<Instant> {
        match self.evidence {
            Evidence::Token { expires_at, .. } => Some(expires_at),
            Evidence::Service { expires_at } => expires_at,
            Evidence::None
            | Evidence::Certificate
            | Evidence::Bridge
            | Evidence::Password(_)
            | Evidence::Scram(_) => None,
        }
    }

    /// Checks that `policy` would still admit this client with the same identity.
    ///
    /// # Errors
    /// The client is banned, or its credentials were revoked.
    pub(crate) fn recheck(
        &self,
        policy: &AccessPolicy,
        client_id: &str,
        origin: &Origin,
    ) -> Result<(), CloseCause> {
        policy
            .check_bans(client_id, self.user(), origin)
            .map_err(|_refused| CloseCause::Banned)?;
        let user = self.user().unwrap_or_default();
        let is_still_valid = match self.evidence {
            Evidence::None => policy.admits_anonymous(origin),
            Evidence::Certificate | Evidence::Bridge => true,
            Evidence::Service { .. } => policy.service.is_some(),
            Evidence::Password(fingerprint) => policy.users.fingerprint(user) == Some(fingerprint),
            Evidence::Scram(fingerprint) => {
                let scram = policy.scram.as_ref();
                scram.and_then(|scram| scram.fingerprint(user)) == Some(fingerprint)
            }
            Evidence::Token { key, .. } => {
                let tokens = policy.tokens.as_ref();
                tokens.is_some_and(|tokens| tokens.has(key))
            }
        };
        if is_still_valid {
            return Ok(());
        }
        Err(CloseCause::CredentialsRevoked)
    }
}
