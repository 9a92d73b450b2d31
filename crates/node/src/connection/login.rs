//! Authentication by CONNECT: which method a client uses, and whether it is who it says.
//!
//! | what CONNECT brings | what decides |
//! |---|---|
//! | an authentication method | SCRAM (`exchange`) |
//! | nothing of that, over TLS with a client certificate that names it, or from a bridge | the certificate |
//! | a user name or a password, and there is a user or a key for tokens | a password that looks like a token: the token; else the password file, the users of the cluster, the service of `auth.http` |
//! | anything else | `auth.anonymous` |
//!
//! Who shows something wrong is refused, also where nobody would have to show anything.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use codec::{Connect, Utf8};
use tokio::time::{Instant, timeout};

use crate::access::credentials::Fingerprint;
use crate::access::http_auth::{LoginService, Question};
use crate::access::jwt;
use crate::access::policy::AccessPolicy;
use crate::access::principal::{Evidence, Principal};
use crate::access::refused::Refused;
use crate::access::scram;
use crate::access::throttle::Device;
use crate::cluster::broker::Broker;
use crate::connection::enhanced_auth::{self, Failure, Proof};
use crate::connection::keep_alive::NO_DEADLINE;
use crate::connection::wire::Wire;
use crate::metrics::causes::RejectCause;
use crate::metrics::count::{self, LoginResult};
use crate::transport::Origin;

/// How a client authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoginMethod {
    /// By enhanced authentication, with AUTH packets.
    Exchange,
    /// By what its TLS connection has shown.
    Certificate,
    /// By a token in place of a password.
    Token,
    /// By a password that the broker knows.
    Password,
    /// The client shows nothing.
    Anonymous,
}

/// The method by which a client authenticates, from what its CONNECT brings.
///
/// # Errors
/// It is banned, or shows nothing where it must.
pub(super) fn method(
    policy: &AccessPolicy,
    connect: &Connect,
    origin: &Origin,
) -> Result<LoginMethod, Refused> {
    policy.check_bans(connect.client_id.as_str(), claimed(connect), origin)?;
    if connect.authentication_method.is_some() {
        return Ok(LoginMethod::Exchange);
    }
    if origin.certificate_identity.is_some() {
        return Ok(LoginMethod::Certificate);
    }
    let shows_something = claimed(connect).is_some() || connect.password.is_some();
    if shows_something && policy.checks_passwords() {
        let password = connect.password.as_deref().unwrap_or_default();
        let is_token = policy.tokens.is_some() && jwt::is_token(password);
        return Ok(if is_token {
            LoginMethod::Token
        } else {
            LoginMethod::Password
        });
    }
    if policy.admits_anonymous(origin) {
        return Ok(LoginMethod::Anonymous);
    }
    Err(Refused::of(RejectCause::Anonymous))
}

/// The user name of CONNECT; an empty one is none.
fn claimed(connect: &Connect) -> Option<&str> {
    let claimed = connect.username.as_ref().map(Utf8::as_str);
    claimed.filter(|user| !user.is_empty())
}

/// The user that a CONNECT names, by whichever method, whether or not there is one: for the log.
pub(super) fn named_user(connect: &Connect, origin: &Origin) -> Option<String> {
    let in_exchange = connect.authentication_data.as_deref();
    claimed(connect)
        .map(str::to_owned)
        .or_else(|| in_exchange.and_then(scram::claimed_user))
        .or_else(|| origin.certificate_identity.as_deref().map(str::to_owned))
}

/// A client that is about to show who it is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Login<'a> {
    pub(super) broker: &'a Broker,
    pub(super) policy: &'a AccessPolicy,
    pub(super) connect: &'a Connect,
    pub(super) origin: &'a Origin,
}

impl Login<'_> {
    /// Finds out who the client is, by the method that [`method`] found.
    ///
    /// # Errors
    /// [`Failure`]. Nothing was sent to refuse it.
    pub(super) async fn run(
        self,
        method: LoginMethod,
        wire: &mut Wire,
    ) -> Result<(Principal, Option<Proof>), Failure> {
        let Self {
            policy,
            connect,
            origin,
            ..
        } = self;
        let result = match method {
            LoginMethod::Anonymous => return Ok((Principal::anonymous(), None)),
            LoginMethod::Exchange => self.exchange(wire).await,
            LoginMethod::Certificate => by_certificate(origin),
            LoginMethod::Token => self.by_token(),
            LoginMethod::Password => self.by_password().await,
        };
        let result = result.and_then(|(principal, proof)| {
            let client_id = connect.client_id.as_str();
            policy
                .check_bans(client_id, principal.user(), origin)
                .map_err(Failure::Refused)?;
            Ok((principal, proof))
        });
        count::login(match &result {
            Ok(_) => LoginResult::Accepted,
            Err(Failure::Refused(refused)) if refused.cause == RejectCause::LoginFailures => {
                LoginResult::Throttled
            }
            Err(Failure::Refused(_) | Failure::Gone) => LoginResult::Refused,
        });
        result
    }

    /// Authenticates the client by enhanced authentication, with AUTH packets.
    async fn exchange(self, wire: &mut Wire) -> Result<(Principal, Option<Proof>), Failure> {
        let Self {
            broker,
            policy,
            connect,
            origin,
        } = self;
        let claimed = connect.authentication_data.as_deref();
        let claimed = claimed.and_then(scram::claimed_user);
        let claimed = claimed.as_deref();
        // A name has many forms, which all count as one.
        let users = policy.scram.as_ref();
        let known = claimed.and_then(|name| users?.name(name));
        let claimed = known.or(claimed);
        check_throttle(broker, origin, claimed)?;
        let throttle = &broker.logins.throttle;
        let device = Device {
            source: origin.address.ip(),
            user: claimed,
            client_id: connect.client_id.as_str(),
        };
        if !throttle.admits_device(device, Instant::now()) {
            return Err(TOO_MANY);
        }
        let outcome = enhanced_auth::authenticate(broker, policy, wire, connect).await;
        match &outcome {
            Ok(proof) => note(broker, origin, Some(&proof.identity.user), true),
            Err(Failure::Refused(refused)) if refused.cause == RejectCause::Authentication => {
                throttle.device_failed(device, Instant::now());
                note(broker, origin, claimed, false);
            }
            Err(Failure::Refused(_) | Failure::Gone) => {}
        }
        let proof = outcome?;
        let user = proof.identity.user.as_str();
        let line = policy
            .scram
            .as_ref()
            .and_then(|scram| scram.fingerprint(user));
        let named = origin.certificate_identity.as_deref();
        let (Some(line), Ok(name), true) = (
            line,
            Utf8::try_from(user),
            named.is_none_or(|named| named == user),
        ) else {
            return Err(Failure::refused(RejectCause::Authentication));
        };
        let principal = Principal {
            user: Some(name),
            groups: Vec::new(),
            rules: Arc::default(),
            evidence: Evidence::Scram(line),
        };
        Ok((principal, Some(proof)))
    }

    /// Takes the password of CONNECT for a JSON Web Token and verifies it.
    ///
    /// # Errors
    /// The token is not good, or for another user than CONNECT names.
    fn by_token(self) -> Result<(Principal, Option<Proof>), Failure> {
        let Self {
            broker,
            policy,
            connect,
            origin,
        } = self;
        let user = claimed(connect);
        let token = connect.password.as_deref().unwrap_or_default();
        let logins = &broker.logins;
        let digest = logins.digest(user.unwrap_or_default(), None, Some(token));
        // A token that was refused may be good later: it is looked at, and only not counted again.
        if !logins.refused.has(&digest) {
            check_throttle(broker, origin, user)?;
        }
        let bad = Failure::refused(RejectCause::Token);
        let Some(tokens) = &policy.tokens else {
            return Err(bad);
        };
        let now = SystemTime::now();
        let verified = tokens.verify(token, now).and_then(|verified| {
            let is_same = user.is_none_or(|user| user == verified.user.as_str());
            is_same
                .then_some(verified)
                .ok_or("its sub is not the user name of CONNECT")
        });
        if let Ok(verified) = &verified {
            note(broker, origin, Some(verified.user.as_str()), true);
        } else if logins.refused.add(digest) {
            // Nobody guesses the token of a user: failures say nothing about one.
            note(broker, origin, None, false);
        }
        let verified = verified.map_err(|problem| {
            let (client_id, address) = (connect.client_id.as_str(), origin.address);
            tracing::info!(client_id, user, %address, problem, "token not taken");
            bad
        })?;
        let left = verified.expires_at.duration_since(now).unwrap_or_default();
        let expires_at = until(left);
        let principal = Principal {
            user: Some(verified.user),
            groups: verified.groups,
            rules: Arc::default(),
            evidence: Evidence::Token {
                key: verified.key,
                expires_at,
            },
        };
        Ok((principal, None))
    }

    /// Compares the password of CONNECT with that of the user.
    ///
    /// # Errors
    /// It is not the user's password.
    async fn by_password(self) -> Result<(Principal, Option<Proof>), Failure> {
        let Self {
            broker,
            policy,
            connect,
            origin,
        } = self;
        let bad = Failure::refused(RejectCause::Password);
        let (logins, user) = (&broker.logins, claimed(connect));
        let name = user.unwrap_or_default();
        let line = policy.users.fingerprint(name);
        if let (None, Some(service)) = (line, &policy.service) {
            return self.by_service(service).await;
        }
        let digest = logins.digest(name, line, connect.password.as_deref());
        // No further guess. Were it counted, one device with an old password would keep out all
        // that share its address and its user.
        if logins.refused.has(&digest) {
            return Err(bad);
        }
        check_throttle(broker, origin, user)?;
        let fitting = match line {
            Some(line) if logins.accepted.has(&digest) => Some(line),
            _ if user.is_some() && connect.password.is_some() => self.hash().await?,
            _ => None,
        };
        let Some(line) = fitting else {
            // Several may have tried it at once.
            if logins.refused.add(digest) {
                note(broker, origin, user, false);
            }
            return Err(bad);
        };
        note(broker, origin, user, true);
        logins.accepted.add(digest);
        let principal = Principal {
            user: connect.username.as_ref().map(Utf8::detached),
            groups: policy.users.groups(name),
            rules: Arc::default(),
            evidence: Evidence::Password(line),
        };
        Ok((principal, None))
    }

    /// Asks the service that knows the users whom the broker does not know.
    ///
    /// # Errors
    /// The service does not let the client in, or does not answer.
    async fn by_service(
        self,
        service: &Arc<LoginService>,
    ) -> Result<(Principal, Option<Proof>), Failure> {
        let Self {
            broker,
            connect,
            origin,
            ..
        } = self;
        let user = claimed(connect);
        check_throttle(broker, origin, user)?;
        let password = connect.password.as_deref().unwrap_or_default();
        let (client_id, address) = (connect.client_id.as_str(), origin.address.ip().to_string());
        // What it answers may depend on all of them.
        let asked = [user.unwrap_or_default(), client_id, &address].join("\0");
        let digest = broker.logins.digest(&asked, None, Some(password));
        let question = Question {
            user: user.unwrap_or_default().to_owned(),
            password: String::from_utf8_lossy(password).into_owned(),
            client_id: client_id.to_owned(),
            address,
        };
        let answer = Arc::clone(service).ask(digest, question).await;
        let admission = answer.map_err(|away| {
            tracing::warn!(client_id, user, reason = %away, "auth.http gives no answer: the client is to try again");
            Failure::refused(RejectCause::AuthenticationService)
        })?;
        let Some(admission) = admission else {
            if broker.logins.refused.add(digest) {
                note(broker, origin, user, false);
            }
            return Err(Failure::refused(RejectCause::Password));
        };
        note(broker, origin, user, true);
        let expires_at = admission.expires_at.map(|at| {
            let left = at.duration_since(SystemTime::now()).unwrap_or_default();
            until(left)
        });
        let principal = Principal {
            user: connect.username.as_ref().map(Utf8::detached),
            groups: Vec::new(),
            rules: admission.rules,
            evidence: Evidence::Service { expires_at },
        };
        Ok((principal, None))
    }

    /// Computes a hash, when it is its turn.
    async fn hash(self) -> Result<Option<Fingerprint>, Failure> {
        let Self {
            broker,
            policy,
            connect,
            origin,
        } = self;
        let internal = |_closed| Failure::refused(RejectCause::Internal);
        let hashing = Arc::clone(&broker.logins.hashing);
        // Only the wait has a limit: whose turn it is gets its answer. If more want to log in than
        // can be looked at, those are refused that wait too long, and the others are let in as fast
        // as can be.
        let patience = broker.config.mqtt.connect_timeout / 2;
        let turn = timeout(patience, hashing.acquire_owned())
            .await
            .map_err(|_elapsed| Failure::refused(RejectCause::LoginQueue))?
            .map_err(internal)?;
        // Others may have failed while this one waited.
        check_throttle(broker, origin, claimed(connect))?;
        let users = policy.users.clone();
        let user = claimed(connect).unwrap_or_default().to_owned();
        let password = connect.password.clone().unwrap_or_default();
        let computed = tokio::task::spawn_blocking(move || {
            let fits = users.fits(&user, &password);
            // Also when nobody waits for it any more, this one counts until it is over.
            drop(turn);
            fits
        });
        computed.await.map_err(|error| {
            tracing::error!(%error, "a password was not checked");
            Failure::refused(RejectCause::Internal)
        })
    }
}

/// Further than the clock goes is as good as for ever.
fn until(left: Duration) -> Instant {
    let far = Instant::now() + NO_DEADLINE;
    let at = Instant::now().checked_add(left);
    at.map_or(far, |at| at.min(far))
}

/// TLS has checked the certificate. User name and password of CONNECT say nothing.
fn by_certificate(origin: &Origin) -> Result<(Principal, Option<Proof>), Failure> {
    let name = origin.certificate_identity.as_deref().unwrap_or_default();
    let user = Utf8::try_from(name).ok().filter(|user| !user.is_empty());
    let user = user.ok_or(Failure::refused(RejectCause::Certificate))?;
    let principal = Principal {
        user: Some(user),
        groups: Vec::new(),
        rules: Arc::default(),
        evidence: if origin.is_bridge {
            Evidence::Bridge
        } else {
            Evidence::Certificate
        },
    };
    Ok((principal, None))
}

/// Refused without a look.
const TOO_MANY: Failure = Failure::refused(RejectCause::LoginFailures);

/// Refuses an address and a user that have failed too often.
///
/// # Errors
/// There were too many failures.
fn check_throttle(broker: &Broker, origin: &Origin, user: Option<&str>) -> Result<(), Failure> {
    let source = origin.address.ip();
    if broker.logins.throttle.admits(source, user, Instant::now()) {
        return Ok(());
    }
    Err(TOO_MANY)
}

/// Takes note of how an attempt ended.
fn note(broker: &Broker, origin: &Origin, user: Option<&str>, succeeded: bool) {
    let source = origin.address.ip();
    let throttle = &broker.logins.throttle;
    if !succeeded {
        if throttle.failed(source, user, Instant::now()) {
            tracing::warn!(%source, "many failed logins: further ones are refused for a while");
        }
    } else if let Some(user) = user {
        throttle.succeeded(source, user);
    }
}
