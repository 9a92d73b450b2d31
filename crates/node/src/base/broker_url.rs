//! The URL of a broker: `mqtt://`, `mqtts://`, `ws://` or `wss://`.

use std::net::Ipv6Addr;

use http::Uri;
use http::uri::InvalidUri;

use super::secret_url::SecretUrl;

/// The WebSocket path of a URL that has none.
const DEFAULT_PATH: &str = "/mqtt";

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

/// Why a broker URL is invalid. The message does not repeat the URL.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UrlError {
    /// The text is not a URL.
    #[error("{0}: expected mqtt://, mqtts://, ws:// or wss://, followed by HOST or HOST:PORT")]
    Syntax(#[from] InvalidUri),
    /// The scheme is missing or not supported.
    #[error("expected mqtt://, mqtts://, ws:// or wss://, followed by HOST or HOST:PORT")]
    Scheme,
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

impl BrokerUrl {
    /// Parses a URL without resolving its host.
    ///
    /// # Errors
    /// The URL is malformed, or has a part that a broker URL cannot have.
    pub(crate) fn parse(url: &str) -> Result<Self, UrlError> {
        let uri: Uri = bracket_ipv6(url).as_deref().unwrap_or(url).parse()?;
        let (is_tls, is_websocket, default_port) = match uri.scheme_str() {
            Some("mqtt") => (false, false, 1883),
            Some("mqtts") => (true, false, 8883),
            Some("ws") => (false, true, 80),
            Some("wss") => (true, true, 443),
            _ => return Err(UrlError::Scheme),
        };
        let authority = uri.authority().ok_or(UrlError::MissingHost)?;
        if authority.as_str().contains('@') {
            return Err(UrlError::Credentials);
        }
        let host = authority.host();
        if host.is_empty() {
            return Err(UrlError::MissingHost);
        }
        // `Uri` reports an invalid port as absent.
        let port = match authority.port_u16() {
            Some(port) => port,
            None if authority.as_str() == host => default_port,
            None => return Err(UrlError::Port),
        };
        let path = match (uri.path(), uri.query()) {
            // `Uri` drops the fragment.
            ("/", None) if !url.contains('#') => is_websocket.then(|| DEFAULT_PATH.to_owned()),
            _ if !is_websocket => return Err(UrlError::UnexpectedPath),
            (path, None) => Some(path.to_owned()),
            (path, Some(query)) => Some(format!("{path}?{query}")),
        };
        Ok(Self {
            host: host.to_owned(),
            port,
            is_tls,
            path: path.map(SecretUrl::from),
        })
    }
}

/// Adds the brackets that `Uri` requires to a URL such as `mqtt://::1:1883`. Returns `None` for any
/// other URL.
fn bracket_ipv6(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = authority.rsplit_once(':')?;
    let (address, _zone) = host.split_once('%').unwrap_or((host, ""));
    address.parse::<Ipv6Addr>().ok()?;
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
            ("mqtt://", "expected mqtt://"),
            ("mqtt://x y", "invalid uri character"),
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
}
