//! Detects a client that connects to the wrong port by its first bytes. The log can then name the
//! protocol mismatch instead of an obscure parse error.

use std::fmt;
use std::io;

use ppp::v2;
use tokio::net::TcpStream;

/// Enough bytes for the longest signature below.
const FIRST_BYTES: usize = 12;
/// The prefixes of HTTP requests, including the HTTP/2 preface.
const METHODS: [&[u8]; 7] = [
    b"GET ",
    b"HEAD ",
    b"POST ",
    b"PUT ",
    b"OPTIONS ",
    b"CONNECT ",
    b"PRI ",
];

/// A protocol that a client uses or a listener expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WireProtocol {
    Mqtt,
    Tls,
    Http,
    Proxy,
}

impl fmt::Display for WireProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Mqtt => "MQTT without TLS (kind mqtt)",
            Self::Tls => "TLS (kind mqtts or wss)",
            Self::Http => "HTTP or WebSocket (kind ws)",
            Self::Proxy => "the PROXY protocol (proxy_protocol = \"v1v2\")",
        })
    }
}

impl WireProtocol {
    /// Detects the protocol. Returns `None` if it is unknown, or there are too few bytes.
    fn detect(first: &[u8]) -> Option<Self> {
        match first {
            [0x10, ..] => Some(Self::Mqtt),
            // A TLS handshake record of any version.
            [0x16, 3, 0..=4, ..] => Some(Self::Tls),
            _ if METHODS.iter().any(|method| first.starts_with(method)) => Some(Self::Http),
            _ if first.starts_with(b"PROXY ") || first.starts_with(v2::PROTOCOL_PREFIX) => {
                Some(Self::Proxy)
            }
            _ => None,
        }
    }

    /// Returns a description of the mismatch if `first` starts another known protocol than `self`.
    pub(crate) fn mismatch(self, first: &[u8]) -> Option<String> {
        let detected = Self::detect(first).filter(|detected| *detected != self)?;
        Some(format!(
            "protocol mismatch: the client uses {detected}, but this listener expects {self}"
        ))
    }

    /// Peeks at the first bytes from a client.
    ///
    /// # Errors
    /// `InvalidData` if the client uses another protocol. Any other kind is a connection error.
    pub(super) async fn check(self, stream: &TcpStream) -> io::Result<()> {
        let mut first = [0; FIRST_BYTES];
        let count = stream.peek(&mut first).await?;
        let first = first.get(..count).unwrap_or_default();
        self.mismatch(first).map_or(Ok(()), |problem| {
            Err(io::Error::new(io::ErrorKind::InvalidData, problem))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_protocol_mismatch_is_detected() {
        const HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01";
        const CONNECT: &[u8] = b"\x10\x0C\x00\x04MQTT";
        for (expected, first, detected) in [
            (WireProtocol::Mqtt, HELLO, Some("uses TLS")),
            (WireProtocol::Mqtt, b"GET / HTTP/1", Some("uses HTTP")),
            (
                WireProtocol::Mqtt,
                b"PROXY TCP4 1",
                Some("uses the PROXY protocol"),
            ),
            (WireProtocol::Mqtt, CONNECT, None),
            (WireProtocol::Mqtt, b"\x16\x03", None),
            (WireProtocol::Mqtt, b"", None),
            (WireProtocol::Tls, CONNECT, Some("uses MQTT without TLS")),
            (WireProtocol::Tls, b"GET / HTTP/1", Some("uses HTTP")),
            (WireProtocol::Tls, HELLO, None),
            (WireProtocol::Http, HELLO, Some("uses TLS")),
            (WireProtocol::Http, CONNECT, Some("uses MQTT")),
        ] {
            let mismatch = expected.mismatch(first);
            assert_eq!(
                mismatch.is_some(),
                detected.is_some(),
                "{first:?}: {mismatch:?}"
            );
            assert!(
                mismatch
                    .unwrap_or_default()
                    .contains(detected.unwrap_or_default())
            );
        }
    }
}
