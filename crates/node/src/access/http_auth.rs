//! Logins that a web service decides (`auth.http`), as the back ends of other brokers do.
//!
//! The service is asked with one JSON object, and may answer in the words of several brokers; an answer that
//! is in none of them counts as no answer. Whoever was let in may come again for as long as
//! `auth.http.cache`, also while the service is away; others are then told to try again.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lru::LruCache;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use ureq::Agent;

use crate::config::{AclRule, Actions, HttpAuthConfig, Permission, Who};
use crate::transport::trust::{self, CaSource, HttpLimits, TrustError};

/// Questions under way at once: each has a thread while it waits.
const ASKED_AT_ONCE: usize = 64;
/// Answers that are remembered; of more, those that were not needed for the longest time are forgotten.
const REMEMBERED_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("not 0");
/// A refusal is remembered no longer, so that a new user can log in soon.
const REFUSED_FOR: Duration = Duration::from_secs(2);
/// Bytes of an answer.
const ANSWER_BYTES_MAX: u64 = 256 * 1024;

/// The service that `auth.http` names.
#[derive(Debug)]
pub(crate) struct LoginService {
    agent: Agent,
    config: HttpAuthConfig,
    turns: Arc<Semaphore>,
    remembered: Mutex<LruCache<[u8; 32], Remembered>>,
}

/// When the service answered, and what.
type Remembered = (Instant, Option<Admission>);

/// Who asks to be let in.
#[derive(Debug)]
pub(crate) struct Question {
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) client_id: String,
    pub(crate) address: String,
}

/// What the service says of somebody whom it lets in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Admission {
    /// What the client may do besides what the broker's own rules say; before them.
    pub(crate) rules: Arc<[AclRule]>,
    /// Then its connection ends.
    pub(crate) expires_at: Option<SystemTime>,
}

/// There is no answer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Away(String);

/// The members that any of the known back ends has.
#[derive(Debug, Default, Deserialize)]
struct Document {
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
    /// A way to the service; it is not asked yet whether it is there.
    ///
    /// # Errors
    /// There is no authority to trust.
    pub(crate) fn new(config: &HttpAuthConfig) -> Result<Self, TrustError> {
        let ca = CaSource {
            setting: "auth.http.ca",
            file: config.ca.as_deref(),
        };
        let agent = trust::http_agent(&config.url, ca, HttpLimits::new(config.timeout))?;
        Ok(Self {
            agent,
            config: config.clone(),
            turns: Arc::new(Semaphore::new(ASKED_AT_ONCE)),
            remembered: Mutex::new(LruCache::new(REMEMBERED_MAX)),
        })
    }

    /// Whether the service lets somebody in. `digest` stands for the question.
    ///
    /// # Errors
    /// [`Away`].
    pub(crate) async fn ask(
        self: Arc<Self>,
        digest: [u8; 32],
        question: Question,
    ) -> Result<Option<Admission>, Away> {
        if let Some(known) = self.remembered(&digest) {
            return Ok(known);
        }
        let turn = Arc::clone(&self.turns).acquire_owned();
        let turn = tokio::time::timeout(self.config.timeout, turn).await;
        let Ok(Ok(turn)) = turn else {
            return Err(Away("it has too many questions to answer".to_owned()));
        };
        let this = Arc::clone(&self);
        let asked = tokio::task::spawn_blocking(move || {
            let answer = this.answer(&question);
            drop(turn);
            answer
        });
        let answer = asked.await.map_err(|error| Away(error.to_string()))??;
        let mut remembered = self.remembered.lock();
        remembered.put(digest, (Instant::now(), answer.clone()));
        Ok(answer)
    }

    fn remembered(&self, digest: &[u8; 32]) -> Option<Option<Admission>> {
        let mut remembered = self.remembered.lock();
        let (since, answer) = remembered.get(digest)?;
        let lasts = match answer {
            Some(_) => self.config.cache,
            None => REFUSED_FOR.min(self.config.cache),
        };
        (since.elapsed() < lasts).then(|| answer.clone())
    }

    fn answer(&self, question: &Question) -> Result<Option<Admission>, Away> {
        let body = json!({
            "username": question.user,
            "password": question.password,
            "clientid": question.client_id,
            "peerhost": question.address,
        });
        let away = |error: ureq::Error| Away(error.to_string());
        let request = self.agent.post(&self.config.url);
        let request = request.header("content-type", "application/json");
        let mut response = request.send(body.to_string()).map_err(away)?;
        let status = response.status().as_u16();
        let text = response.body_mut().with_config().limit(ANSWER_BYTES_MAX);
        understand(status, text.read_to_string().map_err(away)?.trim())
    }
}

/// What an answer means. `None`: the service lets nobody in with that.
fn understand(status: u16, text: &str) -> Result<Option<Admission>, Away> {
    match status {
        200 | 204 => {}
        400..=499 => return Ok(None),
        _ => return Err(Away(format!("it answers with status {status}"))),
    }
    let first = text.split_whitespace().next().unwrap_or_default();
    match first {
        "" | "allow" | "ok" | "true" | "1" => return Ok(Some(Admission::default())),
        "deny" | "ignore" | "false" | "0" => return Ok(None),
        _ => {}
    }
    let unknown = || Away("its answer says neither yes nor no".to_owned());
    let document: Document = serde_json::from_str(text).map_err(|_other| unknown())?;
    let result = document.result.as_ref().and_then(Value::as_str);
    let is_admitted = match (result, document.ok) {
        (Some("allow" | "ok"), None | Some(true)) | (None, Some(true)) => true,
        (Some("deny" | "ignore"), _) | (None, Some(false)) => false,
        // An object with an error, as some write it.
        (None, None) if document.result.is_some() => false,
        _ => return Err(unknown()),
    };
    if !is_admitted {
        return Ok(None);
    }
    let mut rules = Vec::new();
    if document.is_superuser {
        rules.push(everything());
    }
    for rule in &document.acl {
        rules.push(rule.read()?);
    }
    Ok(Some(Admission {
        rules: rules.into(),
        expires_at: document
            .expire_at
            .and_then(|at| UNIX_EPOCH.checked_add(Duration::from_secs(at))),
    }))
}

fn everything() -> AclRule {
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
    /// # Errors
    /// It is not understood: to pass over one that denies would allow too much.
    fn read(&self) -> Result<AclRule, Away> {
        let wrong = |what: &str| Away(format!("a rule in its answer has an unknown {what}"));
        let permission = match self.permission.as_str() {
            "allow" => Permission::Allow,
            "deny" => Permission::Deny,
            _ => return Err(wrong("permission")),
        };
        let (publish, subscribe) = match self.action.as_str() {
            "publish" | "pub" => (true, false),
            "subscribe" | "sub" => (false, true),
            "all" | "pubsub" => (true, true),
            _ => return Err(wrong("action")),
        };
        let topic = self
            .topic
            .replace("${clientid}", "%c")
            .replace("${username}", "%u");
        AclRule::about_topics(
            Who::All,
            permission,
            Actions { publish, subscribe },
            &[topic],
        )
        .map_err(|_problem| wrong("topic"))
    }
}

impl std::fmt::Display for Away {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_several_brokers_are_understood() {
        for (status, text) in [
            (200, ""),
            (204, ""),
            (200, "allow administrator"),
            (200, r#"{"result":"allow"}"#),
            (200, r#"{"result":"ok"}"#),
            (200, r#"{"Ok":true,"Error":""}"#),
        ] {
            let admitted = understand(status, text).unwrap();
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
            assert_eq!(understand(status, text), Ok(None), "{status} {text}");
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
            assert!(understand(status, text).is_err(), "{status} {text}");
        }
    }

    #[test]
    fn rules_and_an_end_may_come_with_the_answer() {
        let text = r#"{"result":"allow","expire_at":60,"acl":[
            {"permission":"allow","action":"publish","topic":"d/${clientid}/#"},
            {"permission":"deny","action":"all","topic":"d/+"}]}"#;
        let admitted = understand(200, text).unwrap().unwrap();
        assert_eq!(
            admitted.expires_at,
            Some(UNIX_EPOCH + Duration::from_secs(60))
        );
        assert_eq!(&*admitted.rules[0].topics[0], "d/%c/#");
        assert_eq!(admitted.rules[1].permission, Permission::Deny);
        let all = understand(200, r#"{"result":"allow","is_superuser":true}"#).unwrap();
        assert_eq!(all.unwrap().rules.len(), 1);
    }
}
