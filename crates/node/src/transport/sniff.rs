//! Clients at the wrong port. Their first bytes say what they speak, and the log says so, where
//! each protocol by itself would only find that something else is broken.

use std::fmt;
use std::io;

use ppp::v2;
use tokio::net::TcpStream;

/// Enough for the longest sign below.
const FIRST_BYTES: usize = 12;
/// What requests of HTTP begin with, the preface of HTTP/2 included.
const METHODS: [&[u8]; 7] = [
    b"GET ",
    b"HEAD ",
    b"POST ",
    b"PUT ",
    b"OPTIONS ",
    b"CONNECT ",
    b"PRI ",
];

/// What a client speaks, or a listener expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spoken {
    Mqtt,
    Tls,
    Http,
    Proxy,
}

impl fmt::Display for Spoken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Mqtt => "MQTT without TLS (kind mqtt)",
            Self::Tls => "TLS (kind mqtts or wss)",
            Self::Http => "HTTP or WebSocket (kind ws)",
            Self::Proxy => "the PROXY protocol (proxy_protocol = \"v1v2\")",
        })
    }
}

impl Spoken {
    /// What begins so; `None`: nothing that is known, or too few bytes to tell.
    fn by(first: &[u8]) -> Option<Self> {
        match first {
            [0x10, ..] => Some(Self::Mqtt),
            // The record of a handshake, of any version.
            [0x16, 3, 0..=4, ..] => Some(Self::Tls),
            _ if METHODS.iter().any(|method| first.starts_with(method)) => Some(Self::Http),
            _ if first.starts_with(b"PROXY ") || first.starts_with(v2::PROTOCOL_PREFIX) => {
                Some(Self::Proxy)
            }
            _ => None,
        }
    }

    /// Why a client that begins so is wrong where this is expected.
    pub(crate) fn mistaken(self, first: &[u8]) -> Option<String> {
        let spoken = Self::by(first).filter(|spoken| *spoken != self)?;
        Some(format!(
            "the client speaks {spoken}, and this listener expects {self}"
        ))
    }

    /// Looks at the first bytes of a client and leaves them where they are.
    ///
    /// # Errors
    /// `InvalidData`: it speaks something else. Any other: the connection broke.
    pub(super) async fn check(self, stream: &TcpStream) -> io::Result<()> {
        let mut first = [0; FIRST_BYTES];
        let count = stream.peek(&mut first).await?;
        let first = first.get(..count).unwrap_or_default();
        self.mistaken(first).map_or(Ok(()), |problem| {
            Err(io::Error::new(io::ErrorKind::InvalidData, problem))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_at_the_wrong_port_is_recognised() {
        const HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01";
        const CONNECT: &[u8] = b"\x10\x0C\x00\x04MQTT";
        for (expected, first, spoken) in [
            (Spoken::Mqtt, HELLO, Some("speaks TLS")),
            (Spoken::Mqtt, b"GET / HTTP/1", Some("speaks HTTP")),
            (
                Spoken::Mqtt,
                b"PROXY TCP4 1",
                Some("speaks the PROXY protocol"),
            ),
            (Spoken::Mqtt, CONNECT, None),
            (Spoken::Mqtt, b"\x16\x03", None),
            (Spoken::Mqtt, b"", None),
            (Spoken::Tls, CONNECT, Some("speaks MQTT without TLS")),
            (Spoken::Tls, b"GET / HTTP/1", Some("speaks HTTP")),
            (Spoken::Tls, HELLO, None),
            (Spoken::Http, HELLO, Some("speaks TLS")),
            (Spoken::Http, CONNECT, Some("speaks MQTT")),
        ] {
            let said = expected.mistaken(first);
            assert_eq!(said.is_some(), spoken.is_some(), "{first:?}: {said:?}");
            assert!(
                said.unwrap_or_default()
                    .contains(spoken.unwrap_or_default())
            );
        }
    }
}
