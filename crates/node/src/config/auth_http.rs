//! `auth.http`: an HTTP service that authenticates users unknown to the broker.

use std::path::PathBuf;
use std::time::Duration;

use super::error::ValueError;
use super::listener::file;
use super::reader::Section;
use crate::base::secret_url::SecretUrl;

/// `auth.http`: an HTTP service that authenticates users unknown to the broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HttpAuthConfig {
    /// `url`, `http://` or `https://`: receives a POST request for each login. `""` (the default)
    /// disables the service.
    pub(crate) url: SecretUrl,
    /// `dialect`, default `""`: the format of requests and responses.
    pub(crate) dialect: HttpDialect,
    /// `ignore_fields`, default `[]`: top-level fields of a JSON response that have no effect.
    pub(crate) ignore_fields: Vec<String>,
    /// `timeout`, default 2s: how long to wait before the service is considered unavailable.
    pub(crate) timeout: Duration,
    /// `cache`, default 60s: how long a response is reused for identical logins.
    pub(crate) cache: Duration,
    /// `ca`: PEM file with the trusted CAs. With `None` (the default, `""`), the system CAs are
    /// used.
    pub(crate) ca: Option<PathBuf>,
}

/// The broker that an authentication service was written for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HttpDialect {
    /// `""`: Holdfast's own request, and the simple responses of several brokers.
    Generic,
    /// `"emqx"`: the HTTP authenticator of EMQX 5.
    Emqx,
    /// `"vernemq"`: the `auth_on_register` webhooks of VerneMQ.
    Vernemq,
    /// `"go-auth"`: the HTTP backend of mosquitto-go-auth, with its `response_mode`.
    GoAuth(ResponseMode),
    /// `"rabbitmq"`: the `user_path` of RabbitMQ's HTTP backend.
    Rabbitmq,
}

/// `auth.http.response_mode`: which part of a go-auth response contains the decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseMode {
    /// `""`: the body if there is one, and otherwise the status.
    Detect,
    /// `"status"`: the status alone.
    Status,
    /// `"json"`: the field `Ok`.
    Json,
    /// `"text"`: the body `ok`.
    Text,
}

/// The response fields that decide on a login or restrict it, and so cannot be ignored.
const INTERPRETED: [&str; 9] = [
    "result",
    "Ok",
    "ok",
    "Error",
    "error",
    "acl",
    "expire_at",
    "client_attrs",
    "modifiers",
];
const URL: &str = "auth.http.url";
const DIALECT: &str = "auth.http.dialect";
const RESPONSE_MODE: &str = "auth.http.response_mode";

/// Reads `http` in the `[auth]` section. Returns `None` if no URL is set.
pub(super) fn read(auth: &mut Section<'_>) -> Option<HttpAuthConfig> {
    let mut http = auth.sub("http");
    let url = http.http_url("url");
    let (dialect, mode) = dialect(&mut http);
    let ignore_fields = http.list("ignore_fields", (Vec::new(), &[]), ignored_field);
    let second = Duration::from_secs(1);
    let timeout = http.duration(
        "timeout",
        2 * second,
        Duration::from_millis(10)..=10 * second,
    );
    let cache = http.duration(
        "cache",
        60 * second,
        Duration::ZERO..=Duration::from_hours(24),
    );
    let ca = file(&mut http, "ca");
    http.finish();
    // An invalid value reads as its default, which would cause a second, misleading error.
    let problems = &auth.reader.problems;
    let is_reported = problems
        .iter()
        .any(|problem| problem.key() == URL || problem.key() == DIALECT);
    if !is_reported && let Some((key, message)) = conflict(url.as_ref(), dialect, mode) {
        auth.reader.conflict(&[key], message);
    }
    Some(HttpAuthConfig {
        url: url?,
        dialect,
        ignore_fields,
        timeout,
        cache,
        ca,
    })
}

fn ignored_field(name: &str) -> Result<String, ValueError> {
    if INTERPRETED.contains(&name) {
        return Err(ValueError::entry(
            name,
            "a field that the broker does not interpret",
        ));
    }
    Ok(name.to_owned())
}

fn dialect(http: &mut Section<'_>) -> (HttpDialect, ResponseMode) {
    let modes = [
        ("", ResponseMode::Detect),
        ("status", ResponseMode::Status),
        ("json", ResponseMode::Json),
        ("text", ResponseMode::Text),
    ];
    let mode = http.choice("response_mode", "", &modes, ResponseMode::Detect);
    let dialects = [
        ("", HttpDialect::Generic),
        ("emqx", HttpDialect::Emqx),
        ("vernemq", HttpDialect::Vernemq),
        ("go-auth", HttpDialect::GoAuth(mode)),
        ("rabbitmq", HttpDialect::Rabbitmq),
    ];
    let dialect = http.choice("dialect", "", &dialects, HttpDialect::Generic);
    (dialect, mode)
}

/// Returns the key and the message of a setting that would not have its intended effect.
fn conflict(
    url: Option<&SecretUrl>,
    dialect: HttpDialect,
    mode: ResponseMode,
) -> Option<(&'static str, &'static str)> {
    if mode != ResponseMode::Detect && dialect != HttpDialect::GoAuth(mode) {
        return Some((RESPONSE_MODE, "requires auth.http.dialect = \"go-auth\""));
    }
    if url.is_none() && dialect != HttpDialect::Generic {
        return Some((
            DIALECT,
            "HTTP authentication is disabled: set auth.http.url",
        ));
    }
    let has_placeholder = url.is_some_and(|url| url.expose().contains("${"));
    (dialect == HttpDialect::Emqx && has_placeholder).then_some((
        URL,
        "placeholders in the URL are not supported: read the values from the request body",
    ))
}

#[cfg(test)]
mod tests {
    use crate::config::tests::problems;

    #[test]
    fn a_setting_without_its_intended_effect_is_an_error() {
        for (keys, expected) in [
            (r#"url = "http://x", dialect = "hivemq""#, "\"rabbitmq\""),
            (r#"dialect = "emqx""#, "set auth.http.url"),
            (r#"url = "x", dialect = "emqx""#, "expected a URL"),
            (r#"url = "http://x", response_mode = "json""#, "go-auth"),
            (
                r#"url = "http://x/?id=${clientid}", dialect = "emqx""#,
                "placeholders",
            ),
        ] {
            let lines = problems(&format!("[auth]\nhttp = {{ {keys} }}\n"));
            assert!(
                lines.len() == 1 && lines[0].contains(expected),
                "{keys}: {lines:?}"
            );
        }
    }
}
