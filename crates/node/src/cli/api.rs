//! The client of the admin API, which most commands use.

use std::io::{self, BufRead as _, BufReader};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use ureq::typestate::WithBody;
use ureq::{Agent, RequestBuilder};

use super::error::Rejection;
use super::output::to_json;
use super::trust::TrustArguments;
use super::{CliError, UsageError};
use crate::admin::digest_in;
use crate::api::Empty;
use crate::api::events::REVOKED_LINE;
use crate::api::long_urls::{FORM_TYPE, METHOD_HEADER, split_long};
use crate::api::problem::{ProblemCode, ProblemDetails};
use crate::base::secret_url::SecretUrl;
use crate::base::text_file;
use crate::transport::trust::{HttpLimits, http_agent};

const HEADING: &str = "Admin API options";
const DEFAULT_URL: &str = "http://127.0.0.1:8080";
const URL_VARIABLE: &str = "HOLDFAST_URL";
const LIMITS: HttpLimits = HttpLimits {
    // Longer than the 30 s after which the node itself times out a request.
    timeout: Duration::from_secs(40),
    connect_timeout: Some(Duration::from_secs(5)),
    redirects_max: 10,
};
/// Maximum size of a response. A page has at most 1,000 entries, and a retained message is at most
/// one packet.
const RESPONSE_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// The characters to escape in a path segment or query value: all but the unreserved ones.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

type HttpResponse = http::Response<ureq::Body>;

/// The options that select a node's admin port and the credentials for it.
#[derive(Debug, Clone, Args)]
pub(super) struct ApiArguments {
    /// Admin URL of any node; use `https://` if `admin.cert` is set.
    #[arg(
        long,
        value_name = "URL",
        env = URL_VARIABLE,
        hide_env_values = true,
        default_value = DEFAULT_URL,
        help_heading = HEADING
    )]
    url: SecretUrl,
    /// File containing the admin token, alone or as a `ROLE TOKEN` line of `admin.token_file`.
    #[arg(long, value_name = "FILE", env = "HOLDFAST_TOKEN_FILE", help_heading = HEADING)]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    trust: TrustArguments,
}

/// A client of one node's admin port. All methods block.
pub(super) struct Api {
    agent: Agent,
    url: SecretUrl,
    token: Option<String>,
}

/// A response that has been read but not parsed.
pub(super) struct Response {
    /// The URL of the request, without secrets.
    url: String,
    pub(super) status: u16,
    pub(super) body: String,
}

/// A parsed value together with its original JSON. It serializes as the original, so that `--json`
/// output includes the fields that this release does not know.
#[derive(Debug)]
pub(super) struct Document<T> {
    pub(super) parsed: T,
    pub(super) raw: Value,
}

impl ApiArguments {
    pub(super) fn api(&self) -> Result<Api, CliError> {
        let token = self.token_file.as_deref().map(read_token).transpose()?;
        Ok(Api {
            agent: http_agent(self.url.expose(), self.trust.ca(), LIMITS)?,
            url: self.url.expose().trim_end_matches('/').into(),
            token,
        })
    }

    /// Returns the options that make another command use the same node and files. Secrets in the
    /// URL are redacted, because the options are printed.
    pub(super) fn to_words(&self) -> Vec<String> {
        let mut words = Vec::new();
        if self.url.expose() != DEFAULT_URL || std::env::var_os(URL_VARIABLE).is_some() {
            words.push(format!("--url={}", self.url));
        }
        for (option, file) in [
            ("--token-file", self.token_file.as_deref()),
            ("--ca-file", self.trust.ca().file),
        ] {
            words.extend(file.map(|file| format!("{option}={}", file.display())));
        }
        words
    }
}

impl Api {
    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, CliError> {
        self.get_unparsed(path)?.parse()
    }

    /// Sends a `GET`, and returns the response regardless of its status and format.
    pub(super) fn get_unparsed(&self, path: &str) -> Result<Response, CliError> {
        if let Some((path, query)) = split_long(path) {
            return self.send_query("GET", &path, &query);
        }
        let request = self.authorize(self.agent.get(self.url_of(path)));
        self.read(path, request.call())
    }

    pub(super) fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, CliError> {
        if let Some((path, query)) = split_long(path) {
            return self.send_query("DELETE", &path, &query)?.parse();
        }
        let request = self.authorize(self.agent.delete(self.url_of(path)));
        self.read(path, request.call())?.parse()
    }

    /// Sends a request whose query is too long for a URL.
    fn send_query(&self, method: &str, path: &str, query: &str) -> Result<Response, CliError> {
        let request = self
            .agent
            .post(self.url_of(path))
            .header(METHOD_HEADER, method);
        let request = self.authorize(request.header("content-type", FORM_TYPE));
        self.read(path, request.send(query))
    }

    pub(super) fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, CliError> {
        let sent = self.send(self.agent.post(self.url_of(path)), body);
        self.read(path, sent)?.parse()
    }

    pub(super) fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, CliError> {
        let sent = self.send(self.agent.put(self.url_of(path)), body);
        self.read(path, sent)?.parse()
    }

    /// Sends a `GET` without a timeout, and calls `on_line` for each line of the response as it
    /// arrives.
    pub(super) fn stream_lines(
        &self,
        path: &str,
        on_line: impl FnMut(&str) -> Result<(), serde_json::Error>,
    ) -> Result<(), CliError> {
        let request = self.agent.get(self.url_of(path)).config();
        let request = self.authorize(request.timeout_global(None).build());
        self.read_lines(path, request.call(), on_line)
    }

    /// Like [`Self::stream_lines`], with a `POST`.
    pub(super) fn post_for_lines(
        &self,
        path: &str,
        body: &impl Serialize,
        on_line: impl FnMut(&str) -> Result<(), serde_json::Error>,
    ) -> Result<(), CliError> {
        let request = self.agent.post(self.url_of(path)).config();
        self.read_lines(
            path,
            self.send(request.timeout_global(None).build(), body),
            on_line,
        )
    }

    fn read_lines(
        &self,
        path: &str,
        sent: Result<HttpResponse, ureq::Error>,
        mut on_line: impl FnMut(&str) -> Result<(), serde_json::Error>,
    ) -> Result<(), CliError> {
        let mut response = self.expect_ok(path, sent)?;
        for line in BufReader::new(response.body_mut().as_reader()).lines() {
            let line = line.map_err(|error| self.unreachable(error.into()))?;
            if line == REVOKED_LINE {
                let reason =
                    io::Error::other("the token was removed or has lost the required role");
                return Err(CliError::io("follow", self.redacted_url_of(path), reason));
            }
            on_line(&line).map_err(|source| self.invalid_response(path, source))?;
        }
        Ok(())
    }

    /// Sends a `POST` with a preference (RFC 7240). Reading the response has no timeout.
    pub(super) fn download(&self, path: &str, preference: &str) -> Result<HttpResponse, CliError> {
        let request = self.agent.post(self.url_of(path)).config();
        let request = request.timeout_global(None).build();
        let sent = self.send(request.header("prefer", preference), &Empty {});
        self.expect_ok(path, sent)
    }

    pub(super) fn invalid_response(&self, path: &str, source: serde_json::Error) -> CliError {
        let url = self.redacted_url_of(path);
        CliError::InvalidResponse { url, source }
    }

    fn url_of(&self, path: &str) -> String {
        format!("{}{path}", self.url.expose())
    }

    fn redacted_url_of(&self, path: &str) -> String {
        format!("{}{path}", self.url)
    }

    fn authorize<B>(&self, request: RequestBuilder<B>) -> RequestBuilder<B> {
        match &self.token {
            Some(token) => request.header("authorization", format!("Bearer {token}")),
            None => request,
        }
    }

    fn send(
        &self,
        request: RequestBuilder<WithBody>,
        body: &impl Serialize,
    ) -> Result<HttpResponse, ureq::Error> {
        let request = request.header("content-type", "application/json");
        self.authorize(request).send(to_json(body))
    }

    /// Returns a response with status 200 unread, and converts any other into an error.
    fn expect_ok(
        &self,
        path: &str,
        sent: Result<HttpResponse, ureq::Error>,
    ) -> Result<HttpResponse, CliError> {
        match sent {
            Ok(response) if response.status() == 200 => Ok(response),
            other => Err(self.read(path, other)?.into_error()),
        }
    }

    fn read(
        &self,
        path: &str,
        sent: Result<HttpResponse, ureq::Error>,
    ) -> Result<Response, CliError> {
        let unreachable = |error| self.unreachable(error);
        let mut response = sent.map_err(unreachable)?;
        let status = response.status().as_u16();
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
        Ok(Response {
            url: self.redacted_url_of(path),
            status,
            body: body.read_to_string().map_err(unreachable)?,
        })
    }

    fn unreachable(&self, source: ureq::Error) -> CliError {
        let url = self.url.to_string();
        CliError::Unreachable { url, source }
    }
}

impl Response {
    #[cfg(test)]
    pub(super) fn new(status: u16, body: impl ToString) -> Self {
        Self {
            url: "http://localhost".to_owned(),
            status,
            body: body.to_string(),
        }
    }

    /// Parses the body of a successful response.
    ///
    /// # Errors
    /// The status is not 2xx, or the body is not a `T`.
    pub(super) fn parse<T: DeserializeOwned>(self) -> Result<T, CliError> {
        if !self.is_success() {
            return Err(self.into_error());
        }
        let url = self.url;
        serde_json::from_str(&self.body).map_err(|source| CliError::InvalidResponse { url, source })
    }

    fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    fn into_error(self) -> CliError {
        let status = self.status;
        let problem = serde_json::from_str::<Box<ProblemDetails>>(&self.body).ok();
        match problem.filter(|_| !self.is_success()) {
            Some(problem) if problem.code == Some(ProblemCode::NoQuorum) => {
                CliError::NoQuorum(Rejection { status, problem })
            }
            Some(mut problem) => {
                if problem.detail == "route not found" {
                    problem
                        .detail
                        .push_str(": the node may run an earlier release than this command");
                }
                CliError::Rejected(Rejection { status, problem })
            }
            None => CliError::UnexpectedStatus {
                url: self.url,
                status,
            },
        }
    }
}

impl<T> Deref for Document<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.parsed
    }
}

impl<T> Serialize for Document<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.raw.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Document<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Value::deserialize(deserializer)?;
        let parsed = T::deserialize(&raw).map_err(D::Error::custom)?;
        Ok(Self { parsed, raw })
    }
}

/// Percent-encodes a path segment or a query value.
pub(super) fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Builds the query string `?a=b&c=d` from the parameters that have a value.
pub(super) fn query(parameters: &[(&str, Option<String>)]) -> String {
    let mut query = String::new();
    for (name, value) in parameters {
        if let Some(value) = value {
            query.push(if query.is_empty() { '?' } else { '&' });
            query.push_str(name);
            query.push('=');
            query.push_str(&escaped(value));
        }
    }
    query
}

fn read_token(path: &Path) -> Result<String, CliError> {
    let text = text_file::read(path).map_err(|error| CliError::read(path, error))?;
    let path = path.to_owned();
    match first_token(&text) {
        Some(token) if token.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(token),
        Some(_) => Err(UsageError::InvalidToken { path }.into()),
        None => Err(UsageError::NoToken { path }.into()),
    }
}

/// Returns the first token of a token file that is not a digest.
fn first_token(text: &str) -> Option<String> {
    let mut tokens = text_file::lines(text).filter_map(|(_, line)| {
        let mut words = line.split_whitespace();
        let first = words.next()?;
        Some(words.next().unwrap_or(first))
    });
    tokens
        .find(|token| digest_in(token).is_none())
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::config::LogLevel;

    fn error_of(status: u16, body: &str) -> CliError {
        Response::new(status, body).parse::<LogLevel>().unwrap_err()
    }

    #[test]
    fn a_token_is_read_from_either_kind_of_file() {
        assert_eq!(first_token("abc\n").as_deref(), Some("abc"));
        let file = "# ours\n\nviewer $sha256$00 grafana\nadmin secret root\n";
        assert_eq!(first_token(file).as_deref(), Some("secret"));
        assert_eq!(first_token("# nothing\n"), None);
    }

    #[test]
    fn a_token_that_no_header_can_carry_is_reported_with_its_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "admin zürich\n").unwrap();
        let message = read_token(file.path()).unwrap_err().to_string();
        let expected = format!("invalid token in {}", file.path().display());
        assert!(message.contains(&expected), "{message}");
    }

    #[test]
    fn parameters_are_escaped_and_omitted_when_absent() {
        let parameters = [
            ("a", Some("x/ &".to_owned())),
            ("b", None),
            ("c", Some("1".to_owned())),
        ];
        assert_eq!(query(&parameters), "?a=x%2F%20%26&c=1");
        assert_eq!(query(&[]), "");
    }

    #[test]
    fn the_problem_code_determines_the_exit_code() {
        let no_quorum = error_of(503, r#"{"code":"no_quorum","detail":"none"}"#);
        assert_eq!(no_quorum.exit_code(), 4);
        let absent = error_of(404, r#"{"detail":"no such client"}"#);
        assert_eq!(absent.exit_code(), 1);
        assert_eq!(absent.to_string(), "no such client (status 404)");
        assert_eq!(error_of(502, "<html>").exit_code(), 1);
    }

    #[test]
    fn a_successful_response_that_does_not_parse_is_an_error() {
        for body in ["<html>", "{}", r#"{"level":1}"#] {
            let error = error_of(200, body);
            assert!(matches!(error, CliError::InvalidResponse { .. }), "{body}");
            assert_eq!(error.exit_code(), 1);
        }
    }

    #[test]
    fn json_output_keeps_the_fields_of_a_newer_server() {
        let body = r#"{"added":{"later":[1]},"level":"info"}"#;
        let document: Document<LogLevel> = Response::new(200, body).parse().unwrap();
        assert_eq!(document.level, "info");
        assert_eq!(to_json(&document), body);
    }
}
