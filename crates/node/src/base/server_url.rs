//! The URLs of MQTT brokers and HTTP servers.
//!
//! The `url` crate validates them. The HTTP and WebSocket clients parse the text again as a [`Uri`],
//! which is more lenient, and reports an invalid port as absent.
//!
//! Invariants:
//! - Both parsers find the same host and port in an accepted URL.
//! - The host, path and query are not normalized, because a signature may cover them.

use std::net::{Ipv4Addr, Ipv6Addr};

use http::Uri;
use http::uri::InvalidUri;
use url::{Host, ParseError, Url};

use super::secret_url::SecretUrl;

/// The WebSocket path of a URL that has none.
const DEFAULT_PATH: &str = "/mqtt";
const BROKER_SCHEMES: &str = "mqtt://, mqtts://, ws:// or wss://";
const HTTP_SCHEMES: &str = "http:// or https://";

/// A parsed broker URL.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BrokerUrl {
    /// A host name or an IP address. An IPv6 address is in brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) is_tls: bool,
    /// The path and query of a WebSocket URL, or `None` for MQTT without WebSocket.
    pub(crate) path: Option<SecretUrl>,
}

/// The server that an `http://` or `https://` URL names.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HttpUrl {
    /// A host name or an IP address. An IPv6 address is in brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// Why a URL is invalid. The message does not repeat any part of the URL.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UrlError {
    /// The scheme is missing, or is not one of these.
    #[error("expected {0}, followed by HOST or HOST:PORT")]
    Scheme(&'static str),
    /// The text is not a URL.
    #[error("{0}: expected HOST or HOST:PORT after the scheme")]
    Syntax(ParseError),
    /// The text is a URL that cannot be sent in a request.
    #[error("{0}: percent-encode spaces and special characters")]
    Request(#[from] InvalidUri),
    /// The two parsers find different servers.
    #[error("ambiguous host: expected HOST or HOST:PORT after the scheme")]
    Ambiguous,
    /// The host is empty.
    #[error("missing host: expected HOST or HOST:PORT after the scheme")]
    MissingHost,
    /// The URL contains `USER@` or `USER:PASSWORD@`.
    #[error("credentials in the URL are not supported: specify the user and password separately")]
    Credentials,
    /// The host is followed by something other than a port.
    #[error("invalid port: expected a number up to 65535")]
    Port,
    /// An `mqtt://` or `mqtts://` URL has a path.
    #[error("unexpected path: only ws:// and wss:// URLs have one")]
    UnexpectedPath,
}

impl From<ParseError> for UrlError {
    fn from(error: ParseError) -> Self {
        if error == ParseError::InvalidPort {
            Self::Port
        } else if error == ParseError::EmptyHost {
            Self::MissingHost
        } else {
            Self::Syntax(error)
        }
    }
}

impl BrokerUrl {
    /// Parses a URL without resolving its host.
    ///
    /// # Errors
    /// The URL is malformed, or has a part that a broker URL cannot have.
    pub(crate) fn parse(url: &str) -> Result<Self, UrlError> {
        let (is_tls, is_websocket, default_port) = match scheme(url).as_str() {
            "mqtt" => (false, false, 1883),
            "mqtts" => (true, false, 8883),
            "ws" => (false, true, 80),
            "wss" => (true, true, 443),
            _ => return Err(UrlError::Scheme(BROKER_SCHEMES)),
        };
        let uri = validate(bracket_ipv6(url).as_deref().unwrap_or(url))?;
        let authority = uri.authority().ok_or(UrlError::MissingHost)?;
        if authority.as_str().contains('@') {
            return Err(UrlError::Credentials);
        }
        if authority.as_str().ends_with(':') {
            return Err(UrlError::Port);
        }
        let path = match (uri.path(), uri.query()) {
            // `Uri` drops the fragment.
            ("/", None) if !url.contains('#') => is_websocket.then(|| DEFAULT_PATH.to_owned()),
            _ if !is_websocket => return Err(UrlError::UnexpectedPath),
            (path, None) => Some(path.to_owned()),
            (path, Some(query)) => Some(format!("{path}?{query}")),
        };
        Ok(Self {
            host: authority.host().to_owned(),
            port: authority.port_u16().unwrap_or(default_port),
            is_tls,
            path: path.map(SecretUrl::from),
        })
    }
}

impl HttpUrl {
    /// Parses a URL without resolving its host.
    ///
    /// # Errors
    /// The URL is malformed, or has another scheme.
    pub(crate) fn parse(url: &str) -> Result<Self, UrlError> {
        let default_port = match scheme(url).as_str() {
            "http" => 80,
            "https" => 443,
            _ => return Err(UrlError::Scheme(HTTP_SCHEMES)),
        };
        let uri = validate(url)?;
        Ok(Self {
            host: uri.host().ok_or(UrlError::MissingHost)?.to_owned(),
            port: uri.port_u16().unwrap_or(default_port),
        })
    }
}

/// Returns the scheme in lower case, or the empty string if there is none.
fn scheme(url: &str) -> String {
    let (scheme, _) = url.split_once("://").unwrap_or_default();
    scheme.to_ascii_lowercase()
}

/// Validates a URL, and returns it as the HTTP and WebSocket clients parse it.
fn validate(url: &str) -> Result<Uri, UrlError> {
    let (_, rest) = url.split_once("://").unwrap_or_default();
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    // With a scheme that browsers know, the library would hide a default port, and reject a host
    // name that ends in a number, such as `web.1`.
    let valid = Url::parse(&format!("server://{}{path}", standard_form(authority)))?;
    let valid_host = valid.host().ok_or(UrlError::MissingHost)?;
    let uri: Uri = url.parse()?;
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_same_host = match valid_host {
        Host::Domain(name) => host == name,
        Host::Ipv4(address) => host.parse::<Ipv4Addr>() == Ok(address),
        Host::Ipv6(address) => without_zone(host).parse::<Ipv6Addr>() == Ok(address),
    };
    if !is_same_host || uri.port_u16() != valid.port() {
        return Err(UrlError::Ambiguous);
    }
    Ok(uri)
}

/// Returns the host and port of an authority without the notations that the URL Standard lacks: a
/// sign before the port, the zone of an IPv6 address, and brackets around another kind of host.
fn standard_form(authority: &str) -> String {
    let server = authority.rsplit('@').next().unwrap_or_default();
    let server = match server.rsplit_once(":+") {
        Some((host, port)) if !port.is_empty() => format!("{host}:{port}"),
        Some(_) | None => server.to_owned(),
    };
    match server.strip_prefix('[').and_then(|it| it.split_once(']')) {
        Some((host, port)) if host.contains(':') => format!("[{}]{port}", without_zone(host)),
        Some((host, port)) => format!("{host}{port}"),
        None => server,
    }
}

fn without_zone(host: &str) -> &str {
    host.split('%').next().unwrap_or_default()
}

/// Adds the brackets that both parsers require to a URL such as `mqtt://::1:1883`. Returns `None` for any
/// other URL.
fn bracket_ipv6(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = authority.rsplit_once(':')?;
    without_zone(host).parse::<Ipv6Addr>().ok()?;
    Some(format!("{scheme}://[{host}]:{port}{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_selects_tls_and_the_default_port() {
        for (url, port, is_tls, path) in [
            ("mqtt://localhost", 1883, false, None),
            ("mqtts://localhost/", 8883, true, None),
            ("ws://localhost", 80, false, Some("/mqtt")),
            ("wss://localhost/", 443, true, Some("/mqtt")),
        ] {
            let expected = BrokerUrl {
                host: "localhost".to_owned(),
                port,
                is_tls,
                path: path.map(SecretUrl::from),
            };
            assert_eq!(BrokerUrl::parse(url).unwrap(), expected, "{url}");
        }
    }

    #[test]
    fn hosts_and_ports_are_parsed() {
        for (url, host, port) in [
            ("mqtt://localhost:1884/", "localhost", 1884),
            ("mqtt://localhost:01884", "localhost", 1884),
            ("mqtt://localhost:+1884", "localhost", 1884),
            ("mqtt://x_broker_1:65535", "x_broker_1", 65535),
            ("mqtt://example.com.", "example.com.", 1883),
            ("mqtt://127.0.0.1:0", "127.0.0.1", 0),
            ("mqtt://[::1]", "[::1]", 1883),
            ("mqtts://[::1]:1884", "[::1]", 1884),
            ("ws://[1:2:3:4:5:6:7:8]:81/x", "[1:2:3:4:5:6:7:8]", 81),
            ("mqtt://[::ffff:192.0.2.1]", "[::ffff:192.0.2.1]", 1883),
            ("mqtt://[fe80::1%eth0]:1884", "[fe80::1%eth0]", 1884),
            ("mqtt://::1:1884/", "[::1]", 1884),
            ("mqtt://::1%eth0:1884", "[::1%eth0]", 1884),
        ] {
            let parsed = BrokerUrl::parse(url).unwrap();
            assert_eq!((parsed.host.as_str(), parsed.port), (host, port), "{url}");
        }
    }

    #[test]
    fn a_websocket_path_keeps_its_query_and_encoding() {
        for (url, path) in [
            ("wss://localhost/x", "/x"),
            ("ws://localhost:8083/a/b/", "/a/b/"),
            ("ws://localhost//", "//"),
            ("ws://localhost/a%20b@c:d", "/a%20b@c:d"),
            (
                "ws://localhost/mqtt?token=a/b&c=%2F",
                "/mqtt?token=a/b&c=%2F",
            ),
            ("ws://localhost/?a=b", "/?a=b"),
            // A fragment is not sent to the server.
            ("ws://localhost/#x", "/"),
        ] {
            let parsed = BrokerUrl::parse(url).unwrap();
            assert_eq!(parsed.path.unwrap().expose(), path, "{url}");
        }
    }

    #[test]
    fn an_invalid_url_is_rejected_with_the_reason() {
        for (url, expected) in [
            ("", "expected mqtt://"),
            ("localhost:1883", "expected mqtt://"),
            ("http://localhost", "expected mqtt://"),
            ("mqtt://", "missing host"),
            ("mqtt://x y", "expected HOST"),
            ("ws://x/a b", "percent-encode"),
            ("mqtt://[::1]x:1883", "invalid IPv6 address"),
            ("mqtt://:1883", "missing host"),
            ("mqtt://x@x", "credentials"),
            ("mqtt://localhost:x", "invalid port"),
            ("mqtt://localhost:", "invalid port"),
            ("mqtt://localhost:65536", "invalid port"),
            ("mqtt://localhost/x", "unexpected path"),
            ("mqtt://localhost/?x", "unexpected path"),
            ("mqtt://localhost/#", "unexpected path"),
        ] {
            let error = BrokerUrl::parse(url).unwrap_err().to_string();
            assert!(error.contains(expected), "{url}: {error}");
        }
    }

    #[test]
    fn an_http_url_names_its_server_as_written() {
        for (url, host, port) in [
            ("http://x", "x", 80),
            ("HTTPS://x?a=b:1", "x", 443),
            ("https://x:80/a/../{b}?c='d'#e", "x", 80),
            ("http://x:/a", "x", 80),
            ("http://x:+81", "x", 81),
            ("http://x:1@x_Web.1/a@b:2", "x_Web.1", 80),
            ("http://x:p@w@127.0.0.1:65535", "127.0.0.1", 65535),
            ("http://[127.0.0.1]:81", "[127.0.0.1]", 81),
            ("http://[0:0::1]", "[0:0::1]", 80),
            ("http://[fe80::1%eth0]:81", "[fe80::1%eth0]", 81),
        ] {
            let parsed = HttpUrl::parse(url).unwrap();
            assert_eq!((parsed.host.as_str(), parsed.port), (host, port), "{url}");
        }
    }

    #[test]
    fn a_mistyped_port_never_selects_the_default_one() {
        for port in ["90000", "9OOO", "-1", "+", "80:80", "80 ", "8\t0", "80\\a"] {
            for server in ["x", "x:swordfish@x", "[::1]"] {
                let url = format!("http://{server}:{port}/hook");
                let error = HttpUrl::parse(&url).unwrap_err().to_string();
                assert!(!error.contains("swordfish"), "{error}");
            }
        }
        for url in [
            "http://[::1]9000",
            "http://[x]9000",
            // The password would be sent to the host `x`, as part of the path.
            "http://x:sword/fish@localhost",
        ] {
            assert!(HttpUrl::parse(url).is_err(), "{url}");
        }
    }
}
