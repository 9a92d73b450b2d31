//! The standard `OTEL_*` environment variables that configure span export.
//!
//! Headers are credentials, so no error or log line contains any part of a value.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry::KeyValue;
use percent_encoding::percent_decode_str;

use crate::error::StartError;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
const TIMEOUT_MAX_MS: u64 = 300_000;

/// The export settings from the environment.
pub(crate) struct Environment {
    /// The timeout of one request.
    pub(crate) timeout: Duration,
    /// The CA certificates of the collector, or `None` for the system trust store.
    pub(crate) ca_file: Option<PathBuf>,
    pub(super) headers: HeaderMap,
    pub(super) encoding: Encoding,
    /// The attributes that identify this node.
    pub(super) resource: Vec<KeyValue>,
}

/// The encoding of requests and responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Json,
    Protobuf,
}

/// The reason why an environment variable is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EnvironmentError {
    #[error("invalid environment variable {name}: expected {expected}")]
    Value {
        name: String,
        expected: &'static str,
    },
    #[error("invalid entry {position} of environment variable {name}: expected {expected}")]
    Entry {
        name: String,
        /// The position in the list, starting at 1.
        position: usize,
        expected: &'static str,
    },
}

/// A variable that is set and not empty.
struct Variable {
    name: String,
    text: String,
}

/// Returns the value of an environment variable.
type Lookup<'a> = &'a dyn Fn(&str) -> Option<OsString>;

impl Environment {
    /// Reads the environment of this process. `node` is the name of the node.
    ///
    /// # Errors
    /// [`EnvironmentError`] if a variable is invalid.
    pub(crate) fn of_process(node: &str) -> Result<Self, EnvironmentError> {
        Self::read(node, &|name| std::env::var_os(name))
    }

    fn read(node: &str, lookup: Lookup<'_>) -> Result<Self, EnvironmentError> {
        let option = |name: &str| exporter_option(lookup, name);
        Ok(Self {
            timeout: option("TIMEOUT")?
                .as_ref()
                .map_or(Ok(TIMEOUT_DEFAULT), timeout)?,
            ca_file: option("CERTIFICATE")?.map(|variable| PathBuf::from(variable.text)),
            headers: option("HEADERS")?
                .as_ref()
                .map(headers)
                .transpose()?
                .unwrap_or_default(),
            encoding: option("PROTOCOL")?
                .as_ref()
                .map_or(Ok(Encoding::Json), encoding)?,
            resource: resource(node, lookup)?,
        })
    }
}

impl From<EnvironmentError> for StartError {
    fn from(error: EnvironmentError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl Variable {
    fn read(lookup: Lookup<'_>, name: &str) -> Result<Option<Self>, EnvironmentError> {
        let Some(value) = lookup(name) else {
            return Ok(None);
        };
        let name = name.to_owned();
        let Some(text) = value.to_str().map(|text| text.trim().to_owned()) else {
            let expected = "UTF-8";
            return Err(EnvironmentError::Value { name, expected });
        };
        Ok((!text.is_empty()).then_some(Self { name, text }))
    }

    fn invalid(&self, expected: &'static str) -> EnvironmentError {
        let name = self.name.clone();
        EnvironmentError::Value { name, expected }
    }

    /// Parses a comma-separated list of `KEY=VALUE` with percent-encoded values. `expected`
    /// describes the entries that `convert` accepts.
    fn pairs<T>(
        &self,
        expected: &'static str,
        convert: fn(&str, &str) -> Option<T>,
    ) -> Result<Vec<T>, EnvironmentError> {
        let parse = |entry: &str| {
            let (key, value) = entry.split_once('=')?;
            let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
            convert(key.trim(), &value)
        };
        let entries = self.text.split(',').zip(1..);
        entries
            .filter(|(entry, _)| !entry.trim().is_empty())
            .map(|(entry, position)| {
                parse(entry).ok_or_else(|| EnvironmentError::Entry {
                    name: self.name.clone(),
                    position,
                    expected,
                })
            })
            .collect()
    }
}

/// Reads an option of the exporter. The variable for traces replaces the one for all signals.
fn exporter_option(lookup: Lookup<'_>, option: &str) -> Result<Option<Variable>, EnvironmentError> {
    match Variable::read(lookup, &format!("OTEL_EXPORTER_OTLP_TRACES_{option}"))? {
        None => Variable::read(lookup, &format!("OTEL_EXPORTER_OTLP_{option}")),
        Some(variable) => Ok(Some(variable)),
    }
}

fn timeout(variable: &Variable) -> Result<Duration, EnvironmentError> {
    match variable.text.parse::<u64>() {
        // 0 means "unlimited", but every wait has a limit.
        Ok(0) => Ok(Duration::from_millis(TIMEOUT_MAX_MS)),
        Ok(millis) => Ok(Duration::from_millis(millis.min(TIMEOUT_MAX_MS))),
        Err(_) => Err(variable.invalid("a number of milliseconds")),
    }
}

fn encoding(variable: &Variable) -> Result<Encoding, EnvironmentError> {
    match variable.text.to_ascii_lowercase().as_str() {
        "http/json" => Ok(Encoding::Json),
        "http/protobuf" => Ok(Encoding::Protobuf),
        // Platforms set this value for all their processes, so it must not prevent a start.
        "grpc" => {
            tracing::warn!(
                variable = variable.name.as_str(),
                "OTLP over gRPC is not supported; using http/json"
            );
            Ok(Encoding::Json)
        }
        _ => Err(variable.invalid("http/json or http/protobuf")),
    }
}

fn headers(variable: &Variable) -> Result<HeaderMap, EnvironmentError> {
    let expected = "NAME=VALUE, a valid HTTP header that does not describe the request body";
    Ok(variable.pairs(expected, header)?.into_iter().collect())
}

fn header(name: &str, value: &str) -> Option<(HeaderName, HeaderValue)> {
    let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
    // Unlike a string, bytes need not be ASCII.
    let mut value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
    value.set_sensitive(true);
    let reserved = [
        CONTENT_ENCODING,
        CONTENT_LENGTH,
        CONTENT_TYPE,
        TRANSFER_ENCODING,
    ];
    (!reserved.contains(&name)).then_some((name, value))
}

/// Returns the attributes of this node. The SDK's detector is not used, because it skips invalid
/// entries and does not decode values.
fn resource(node: &str, lookup: Lookup<'_>) -> Result<Vec<KeyValue>, EnvironmentError> {
    let mut attributes = BTreeMap::from([
        ("service.name".to_owned(), "holdfast".to_owned()),
        ("service.instance.id".to_owned(), node.to_owned()),
    ]);
    if let Some(variable) = Variable::read(lookup, "OTEL_RESOURCE_ATTRIBUTES")? {
        attributes.extend(variable.pairs("KEY=VALUE", attribute)?);
    }
    if let Some(variable) = Variable::read(lookup, "OTEL_SERVICE_NAME")? {
        attributes.insert("service.name".to_owned(), variable.text);
    }
    let pairs = attributes.into_iter();
    Ok(pairs
        .map(|(key, value)| KeyValue::new(key, value))
        .collect())
}

fn attribute(key: &str, value: &str) -> Option<(String, String)> {
    (!key.is_empty()).then(|| (key.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADERS: &str = "OTEL_EXPORTER_OTLP_HEADERS";
    const TRACES_HEADERS: &str = "OTEL_EXPORTER_OTLP_TRACES_HEADERS";

    fn read(variables: &[(&str, &str)]) -> Result<Environment, EnvironmentError> {
        Environment::read("node-1", &|name| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| OsString::from(*value))
        })
    }

    #[test]
    fn headers_are_trimmed_and_decoded() {
        let list = " Authorization = Basic%20YQ== ,b=%2C,c=Z%C3%BCrich,";
        let headers = read(&[(HEADERS, list)]).unwrap().headers;
        assert_eq!(headers["authorization"], "Basic YQ==");
        assert_eq!(headers["b"], ",");
        assert_eq!(headers["c"].as_bytes(), "Zürich".as_bytes());
        assert!(!format!("{headers:?}").contains("YQ"));
    }

    #[test]
    fn the_variable_for_traces_applies_unless_it_is_empty() {
        for (specific, expected) in [("b=2", "b"), ("", "a")] {
            let variables = [(HEADERS, "a=1"), (TRACES_HEADERS, specific)];
            let headers = read(&variables).unwrap().headers;
            assert!(headers.len() == 1 && headers.contains_key(expected));
        }
    }

    #[test]
    fn an_invalid_value_is_reported_without_its_text() {
        for (name, value) in [
            (HEADERS, "a=1,hunter2"),
            (HEADERS, "=hunter2"),
            (HEADERS, "Basic hunter2=="),
            (HEADERS, "a=hunter2%0D%0Ab: c"),
            (HEADERS, "content-length=hunter2"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "hunter2"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "hunter2"),
            ("OTEL_RESOURCE_ATTRIBUTES", "hunter2"),
        ] {
            let error = read(&[(name, value)]).err().unwrap().to_string();
            assert!(
                error.contains(name) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

    #[test]
    fn variables_override_the_attributes_of_the_node() {
        let variables = [
            ("OTEL_RESOURCE_ATTRIBUTES", "service.name=a,zone=b%20c"),
            ("OTEL_SERVICE_NAME", "broker"),
        ];
        let expected = [
            KeyValue::new("service.instance.id", "node-1"),
            KeyValue::new("service.name", "broker"),
            KeyValue::new("zone", "b c"),
        ];
        assert_eq!(read(&variables).unwrap().resource, expected);
    }
}
