//! Authentication by an HTTP service (`auth.http`), compatible with the backends of other brokers.
//!
//! The request is one JSON object. The response may use the format of any of several brokers; any
//! other response counts as an unavailable service. A successful login is cached for
//! `auth.http.cache`, and works during that time even if the service is unavailable. Other clients
//! are then refused with a code that makes them retry.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lru::LruCache;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::task::JoinError;
use ureq::Agent;

use crate::config::{AclRule, Actions, HttpAuthConfig, Permission, Who};
use crate::transport::trust::{self, CaSource, HttpLimits, TrustError};

/// The maximum number of requests in flight. Each one blocks a thread.
const CONCURRENT_REQUESTS_MAX: usize = 64;
/// The capacity of the cache, which evicts the least recently used decision.
const CACHE_ENTRIES_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("not 0");
/// The longest time that a denial is cached, so that a new user can log in soon.
const DENIAL_TTL: Duration = Duration::from_secs(2);
/// The size limit of a response body.
const RESPONSE_BYTES_MAX: u64 = 256 * 1024;

/// A client of the service that `auth.http` specifies.
#[derive(Debug)]
pub(crate) struct LoginService {
    agent: Agent,
    config: HttpAuthConfig,
    permits: Arc<Semaphore>,
    cache: Mutex<LruCache<[u8; 32], CacheEntry>>,
}

/// The time of a response, and its decision.
type CacheEntry = (Instant, Option<Admission>);

/// The login that the service is to decide on.
#[derive(Debug)]
pub(crate) struct AuthRequest {
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) client_id: String,
    pub(crate) address: String,
}

/// The attributes that the service returns for an authenticated client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Admission {
    /// ACL rules for this client, which are evaluated before the broker's own.
    pub(crate) rules: Arc<[AclRule]>,
    /// When the connection must be closed.
    pub(crate) expires_at: Option<SystemTime>,
}

/// The JSON body of a request.
#[derive(Serialize)]
struct RequestBody<'a> {
    clientid: &'a str,
    password: &'a str,
    peerhost: &'a str,
    username: &'a str,
}

/// Why the service made no decision.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unavailable {
    #[error("too many concurrent requests")]
    Overloaded,
    #[error("request task failed: {0}")]
    Task(#[from] JoinError),
    #[error("cannot encode the request: {0}")]
    Encode(serde_json::Error),
    #[error("request failed: {0}")]
    Request(#[from] ureq::Error),
    #[error("unexpected HTTP status {0}")]
    Status(u16),
    #[error("the response neither allows nor denies the login")]
    UnknownResponse,
    #[error("invalid {field} in an ACL rule of the response")]
    InvalidRule { field: &'static str },
}

/// The union of the response fields of the supported backends.
#[derive(Debug, Default, Deserialize)]
struct ResponseBody {
    result: Option<Value>,
    #[serde(alias = "Ok")]
    ok: Option<bool>,
    #[serde(default)]
    is_superuser: bool,
    #[serde(default)]
    acl: Vec<ServiceRule>,
    expire_at: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct ServiceRule {
    permission: String,
    action: String,
    topic: String,
}

impl LoginService {
    /// Creates the client without contacting the service.
    ///
    /// # Errors
    /// The CA certificates cannot be loaded.
    pub(crate) fn new(config: &HttpAuthConfig) -> Result<Self, TrustError> {
        let ca = CaSource {
            setting: "auth.http.ca",
            file: config.ca.as_deref(),
        };
        let agent = trust::http_agent(&config.url, ca, HttpLimits::new(config.timeout))?;
        Ok(Self {
            agent,
            config: config.clone(),
            permits: Arc::new(Semaphore::new(CONCURRENT_REQUESTS_MAX)),
            cache: Mutex::new(LruCache::new(CACHE_ENTRIES_MAX)),
        })
    }

    /// Authenticates a login, and returns `None` if it is denied. `digest` is the cache key.
    ///
    /// # Errors
    /// The decision is not cached, and the service is unavailable.
    pub(crate) async fn authenticate(
        self: Arc<Self>,
        digest: [u8; 32],
        login: AuthRequest,
    ) -> Result<Option<Admission>, Unavailable> {
        if let Some(cached) = self.cached(&digest) {
            return Ok(cached);
        }
        let permit = Arc::clone(&self.permits).acquire_owned();
        let permit = tokio::time::timeout(self.config.timeout, permit).await;
        let Ok(Ok(permit)) = permit else {
            return Err(Unavailable::Overloaded);
        };
        let this = Arc::clone(&self);
        let task = tokio::task::spawn_blocking(move || {
            let decision = this.send(&login);
            drop(permit);
            decision
        });
        let decision = task.await??;
        let mut cache = self.cache.lock();
        cache.put(digest, (Instant::now(), decision.clone()));
        Ok(decision)
    }

    fn cached(&self, digest: &[u8; 32]) -> Option<Option<Admission>> {
        let mut cache = self.cache.lock();
        let (since, decision) = cache.get(digest)?;
        let ttl = match decision {
            Some(_) => self.config.cache,
            None => DENIAL_TTL.min(self.config.cache),
        };
        (since.elapsed() < ttl).then(|| decision.clone())
    }

    fn send(&self, login: &AuthRequest) -> Result<Option<Admission>, Unavailable> {
        let body = RequestBody {
            clientid: &login.client_id,
            password: &login.password,
            peerhost: &login.address,
            username: &login.user,
        };
        let body = serde_json::to_string(&body).map_err(Unavailable::Encode)?;
        let request = self.agent.post(&self.config.url);
        let request = request.header("content-type", "application/json");
        let mut response = request.send(body)?;
        let status = response.status().as_u16();
        let text = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
        parse_response(status, text.read_to_string()?.trim())
    }
}

/// Interprets a response. Returns `None` if the login is denied.
fn parse_response(status: u16, text: &str) -> Result<Option<Admission>, Unavailable> {
    match status {
        200 | 204 => {}
        400..=499 => return Ok(None),
        _ => return Err(Unavailable::Status(status)),
    }
    let first = text.split_whitespace().next().unwrap_or_default();
    match first {
        "" | "allow" | "ok" | "true" | "1" => return Ok(Some(Admission::default())),
        "deny" | "ignore" | "false" | "0" => return Ok(None),
        _ => {}
    }
    let body: ResponseBody =
        serde_json::from_str(text).map_err(|_other| Unavailable::UnknownResponse)?;
    let result = body.result.as_ref().and_then(Value::as_str);
    let is_admitted = match (result, body.ok) {
        (Some("allow" | "ok"), None | Some(true)) | (None, Some(true)) => true,
        (Some("deny" | "ignore"), _) | (None, Some(false)) => false,
        // Some backends put an error object in `result`.
        (None, None) if body.result.is_some() => false,
        _ => return Err(Unavailable::UnknownResponse),
    };
    if !is_admitted {
        return Ok(None);
    }
    let mut rules = Vec::new();
    if body.is_superuser {
        rules.push(allow_all());
    }
    for rule in &body.acl {
        rules.push(rule.to_acl_rule()?);
    }
    Ok(Some(Admission {
        rules: rules.into(),
        expires_at: body
            .expire_at
            .and_then(|at| UNIX_EPOCH.checked_add(Duration::from_secs(at))),
    }))
}

fn allow_all() -> AclRule {
    AclRule {
        who: Who::All,
        permission: Permission::Allow,
        actions: Actions {
            publish: true,
            subscribe: true,
        },
        topics: ["#".into(), "$SYS/#".into()].into(),
    }
}

impl ServiceRule {
    /// Converts the rule.
    ///
    /// # Errors
    /// The rule is invalid. It cannot be skipped, because skipping a deny rule would allow too
    /// much.
    fn to_acl_rule(&self) -> Result<AclRule, Unavailable> {
        let invalid = |field| Unavailable::InvalidRule { field };
        let permission = match self.permission.as_str() {
            "allow" => Permission::Allow,
            "deny" => Permission::Deny,
            _ => return Err(invalid("permission")),
        };
        let (publish, subscribe) = match self.action.as_str() {
            "publish" | "pub" => (true, false),
            "subscribe" | "sub" => (false, true),
            "all" | "pubsub" => (true, true),
            _ => return Err(invalid("action")),
        };
        let topic = self
            .topic
            .replace("${clientid}", "%c")
            .replace("${username}", "%u");
        AclRule::with_topics(
            Who::All,
            permission,
            Actions { publish, subscribe },
            &[topic],
        )
        .map_err(|_problem| invalid("topic"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_formats_of_several_brokers_are_supported() {
        for (status, text) in [
            (200, ""),
            (204, ""),
            (200, "allow administrator"),
            (200, r#"{"result":"allow"}"#),
            (200, r#"{"result":"ok"}"#),
            (200, r#"{"Ok":true,"Error":""}"#),
        ] {
            let admitted = parse_response(status, text).unwrap();
            assert_eq!(admitted, Some(Admission::default()), "{status} {text}");
        }
        for (status, text) in [
            (401, ""),
            (403, "<html>"),
            (200, "deny"),
            (200, r#"{"result":"deny"}"#),
            (200, r#"{"result":"ignore"}"#),
            (200, r#"{"result":{"error":"not_allowed"}}"#),
            (200, r#"{"Ok":false,"Error":"no"}"#),
        ] {
            assert_eq!(
                parse_response(status, text).unwrap(),
                None,
                "{status} {text}"
            );
        }
        for (status, text) in [
            (500, ""),
            (302, ""),
            (200, "<html>please log in</html>"),
            (200, "{}"),
            (200, r#"{"result":"allow","ok":false}"#),
            (
                200,
                r#"{"result":"allow","acl":[{"permission":"maybe","action":"all","topic":"a"}]}"#,
            ),
        ] {
            assert!(parse_response(status, text).is_err(), "{status} {text}");
        }
    }

    #[test]
    fn a_response_may_contain_acl_rules_and_an_expiry_time() {
        let text = r#"{"result":"allow","expire_at":60,"acl":[
            {"permission":"allow","action":"publish","topic":"d/${clientid}/#"},
            {"permission":"deny","action":"all","topic":"d/+"}]}"#;
        let admitted = parse_response(200, text).unwrap().unwrap();
        assert_eq!(
            admitted.expires_at,
            Some(UNIX_EPOCH + Duration::from_secs(60))
        );
        assert_eq!(&*admitted.rules[0].topics[0], "d/%c/#");
        assert_eq!(admitted.rules[1].permission, Permission::Deny);
        let all = parse_response(200, r#"{"result":"allow","is_superuser":true}"#).unwrap();
        assert_eq!(all.unwrap().rules.len(), 1);
    }
}
