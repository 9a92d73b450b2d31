//! Reads a PROXY protocol header, version 1 or 2, in which a load balancer identifies the client.
//!
//! No byte after the header is consumed, because it belongs to TLS or MQTT.

use std::io;
use std::net::{IpAddr, SocketAddr};

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::certificate::is_usable;

/// The bytes that are always safe to read: the signature of version 2, which is shorter than any
/// version 1 header.
const START_BYTES: usize = 12;
/// The signature of version 2 with its command, family and length.
const HEADER_BYTES: usize = 16;
/// The longest line of version 1.
const LINE_BYTES_MAX: usize = 107;
/// The limit for the addresses and TLVs of version 2, far above what load balancers send.
const FIELDS_BYTES_MAX: u16 = 4096;
/// The prefix of a version 1 header.
const LINE_START: &[u8] = b"PROXY ";

/// `PP2_CLIENT_CERT_CONN` and `PP2_CLIENT_CERT_SESS`: the client presented a certificate on this
/// connection, or on an earlier one whose TLS session it resumed. After a resumption, some proxies
/// set only the second flag.
const CERTIFICATE_PRESENTED: u8 = 0x02 | 0x04;
/// The flag in the SSL TLV for a client that has connected over TLS.
const CLIENT_USES_TLS: u8 = 0x01;
/// The start of the SSL TLV: one byte of flags, and four that are 0 if the certificate was
/// verified.
const TLS_FLAGS_BYTES: usize = 5;

/// The content of a PROXY header.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ProxyHeader {
    /// The client's address, or `None` if the connection is the proxy's own or the address is
    /// unknown.
    pub(super) address: Option<SocketAddr>,
    /// The common name of the client certificate, if the proxy has verified it.
    pub(super) common_name: Option<String>,
    /// Whether the client's TLS connection ends at the proxy.
    pub(super) terminates_tls: bool,
    /// Whether the connection is the proxy's own, such as a health check.
    is_own: bool,
}

impl ProxyHeader {
    /// Returns whether the proxy relays a client without reporting its IP address.
    pub(super) fn is_from_unknown_client(&self) -> bool {
        self.address.is_none() && !self.is_own
    }
}

/// Reads the PROXY header at the start of a connection.
///
/// # Errors
/// `InvalidData` if the header is missing or malformed. Any other kind is a connection error.
pub(super) async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<ProxyHeader> {
    let mut bytes = vec![0; START_BYTES];
    stream.read_exact(&mut bytes).await?;
    if bytes.starts_with(v2::PROTOCOL_PREFIX) {
        read_fields(stream, &mut bytes).await?;
        parse_fields(&bytes)
    } else if bytes.starts_with(LINE_START) {
        read_line(stream, &mut bytes).await?;
        parse_line(&bytes)
    } else {
        Err(invalid("missing PROXY protocol header"))
    }
}

async fn read_fields(stream: &mut (impl AsyncRead + Unpin), bytes: &mut Vec<u8>) -> io::Result<()> {
    let mut rest = [0; HEADER_BYTES - START_BYTES];
    stream.read_exact(&mut rest).await?;
    let [_, _, high, low] = rest;
    let length = u16::from_be_bytes([high, low]);
    if length > FIELDS_BYTES_MAX {
        return Err(invalid("PROXY protocol header is too long"));
    }
    bytes.extend_from_slice(&rest);
    let mut fields = vec![0; usize::from(length)];
    stream.read_exact(&mut fields).await?;
    bytes.append(&mut fields);
    Ok(())
}

/// Reads one byte at a time, because only the line ending delimits the header.
async fn read_line(stream: &mut (impl AsyncRead + Unpin), bytes: &mut Vec<u8>) -> io::Result<()> {
    while !bytes.ends_with(b"\r\n") {
        if bytes.len() == LINE_BYTES_MAX {
            return Err(invalid("PROXY protocol v1 header has no line ending"));
        }
        bytes.push(stream.read_u8().await?);
    }
    Ok(())
}

fn parse_line(line: &[u8]) -> io::Result<ProxyHeader> {
    let header = v1::Header::try_from(line).map_err(|error| invalid(&error.to_string()))?;
    let address = match header.addresses {
        v1::Addresses::Tcp4(addresses) => Some(SocketAddr::new(
            IpAddr::V4(addresses.source_address),
            addresses.source_port,
        )),
        v1::Addresses::Tcp6(addresses) => Some(SocketAddr::new(
            IpAddr::V6(addresses.source_address),
            addresses.source_port,
        )),
        v1::Addresses::Unknown => None,
    };
    Ok(ProxyHeader {
        address,
        ..ProxyHeader::default()
    })
}

fn parse_fields(bytes: &[u8]) -> io::Result<ProxyHeader> {
    let header = v2::Header::try_from(bytes).map_err(|error| invalid(&error.to_string()))?;
    if header.command == v2::Command::Local {
        // A health check by the proxy. The rest of the header is ignored.
        return Ok(ProxyHeader {
            is_own: true,
            ..ProxyHeader::default()
        });
    }
    if header.protocol == v2::Protocol::Datagram {
        return Err(invalid(
            "PROXY protocol header specifies an unsupported datagram transport",
        ));
    }
    let address = match header.addresses {
        v2::Addresses::IPv4(addresses) => Some(SocketAddr::new(
            IpAddr::V4(addresses.source_address),
            addresses.source_port,
        )),
        v2::Addresses::IPv6(addresses) => Some(SocketAddr::new(
            IpAddr::V6(addresses.source_address),
            addresses.source_port,
        )),
        v2::Addresses::Unspecified | v2::Addresses::Unix(_) => None,
    };
    let (mut common_name, mut terminates_tls) = (None, false);
    for field in header.tlvs() {
        let field = field.map_err(|error| invalid(&error.to_string()))?;
        if field.kind == v2::Type::SSL as u8 {
            common_name = verified_common_name(&field.value)?;
            terminates_tls = field
                .value
                .first()
                .is_some_and(|flags| flags & CLIENT_USES_TLS != 0);
        }
    }
    Ok(ProxyHeader {
        address,
        common_name,
        terminates_tls,
        is_own: false,
    })
}

/// Parses the SSL TLV, which contains flags, the verification result, and nested TLVs.
fn verified_common_name(field: &[u8]) -> io::Result<Option<String>> {
    let Some((flags, fields)) = field.split_at_checked(TLS_FLAGS_BYTES) else {
        return Err(invalid("truncated SSL TLV in the PROXY protocol header"));
    };
    let [client, verified @ ..] = flags else {
        return Ok(None);
    };
    let is_verified = client & CERTIFICATE_PRESENTED != 0 && verified.iter().all(|byte| *byte == 0);
    let mut common_name = None;
    for field in v2::TypeLengthValues::from(fields) {
        let field = field.map_err(|error| invalid(&error.to_string()))?;
        if field.kind == v2::Type::SSLCommonName as u8 {
            common_name = String::from_utf8(field.value.into_owned()).ok();
        }
    }
    Ok(common_name.filter(|name| is_verified && is_usable(name)))
}

fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a header that is followed by the start of a CONNECT.
    async fn read(header: &[u8]) -> io::Result<ProxyHeader> {
        let mut bytes = header.to_vec();
        bytes.extend_from_slice(b"\x10\x0C");
        let mut stream = bytes.as_slice();
        let parsed = read_header(&mut stream).await;
        if parsed.is_ok() {
            assert_eq!(stream, b"\x10\x0C", "only the header is consumed");
        }
        parsed
    }

    fn version_2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let mut header = v2::PROTOCOL_PREFIX.to_vec();
        header.extend([command, family]);
        header.extend(u16::try_from(rest.len()).unwrap().to_be_bytes());
        header.extend(rest);
        header
    }

    fn field(kind: u8, value: &[u8]) -> Vec<u8> {
        let mut field = vec![kind];
        field.extend(u16::try_from(value.len()).unwrap().to_be_bytes());
        field.extend(value);
        field
    }

    const ADDRESSES: [u8; 12] = [192, 0, 2, 7, 10, 0, 0, 1, 0x30, 0x39, 0x07, 0x5B];

    fn with_certificate(flags: u8, verified: u8, name: &[u8]) -> Vec<u8> {
        let mut tls = vec![flags, 0, 0, 0, verified];
        tls.extend(field(0x21, b"TLSv1.3"));
        tls.extend(field(0x22, name));
        let rest = [ADDRESSES.as_slice(), &field(0x20, &tls)].concat();
        version_2(0x21, 0x11, &rest)
    }

    fn address(text: &str) -> ProxyHeader {
        ProxyHeader {
            address: Some(text.parse().unwrap()),
            ..ProxyHeader::default()
        }
    }

    #[tokio::test]
    async fn both_versions_provide_the_client_address() {
        let line = b"PROXY TCP4 192.0.2.7 10.0.0.1 12345 1883\r\n";
        assert_eq!(read(line).await.unwrap(), address("192.0.2.7:12345"));
        let line = b"PROXY TCP6 2001:db8::7 2001:db8::1 12345 1883\r\n";
        assert_eq!(read(line).await.unwrap(), address("[2001:db8::7]:12345"));
        let header = version_2(0x21, 0x11, &ADDRESSES);
        assert_eq!(read(&header).await.unwrap(), address("192.0.2.7:12345"));
    }

    #[tokio::test]
    async fn a_header_may_have_no_client_address() {
        for (header, is_own) in [
            (b"PROXY UNKNOWN\r\n".to_vec(), false),
            (b"PROXY UNKNOWN ffff::1 ffff::2 1 2\r\n".to_vec(), false),
            (version_2(0x20, 0x00, &[]), true),
            (version_2(0x20, 0x11, &ADDRESSES), true),
            (version_2(0x21, 0x00, &[]), false),
        ] {
            let expected = ProxyHeader {
                is_own,
                ..ProxyHeader::default()
            };
            assert_eq!(read(&header).await.unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn only_a_verified_certificate_gives_a_name() {
        let name = |header: Vec<u8>| async move { read(&header).await.unwrap().common_name };
        let presented = name(with_certificate(0x07, 0, b"alice")).await;
        assert_eq!(presented.as_deref(), Some("alice"));
        let resumed = name(with_certificate(0x05, 0, b"alice")).await;
        assert_eq!(resumed.as_deref(), Some("alice"));
        assert_eq!(name(with_certificate(0x05, 1, b"alice")).await, None);
        assert_eq!(name(with_certificate(0x07, 1, b"alice")).await, None);
        assert_eq!(name(with_certificate(0x01, 0, b"alice")).await, None);
        assert_eq!(name(with_certificate(0x07, 0, b"a\0b")).await, None);
        assert_eq!(name(with_certificate(0x07, 0, b"\xFF")).await, None);
    }

    #[tokio::test]
    async fn a_malformed_header_is_rejected() {
        let endless = [b"PROXY TCP4 ".as_slice(), &[b'1'; 200]].concat();
        let truncated = [ADDRESSES.as_slice(), &[0x20, 0, 9, 1]].concat();
        for header in [
            b"\x10\x0C\x00\x04MQTT\x05\x02\x00\x3C\x00\x00".to_vec(),
            b"PROXY TCP4 192.0.2.300 10.0.0.1 1 2\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.3\r\n".to_vec(),
            b"PROXY UDP4 192.0.2.3 10.0.0.1 1 2\r\n".to_vec(),
            endless,
            version_2(0x31, 0x11, &ADDRESSES),
            version_2(0x22, 0x11, &ADDRESSES),
            version_2(0x21, 0x12, &ADDRESSES),
            version_2(0x21, 0x21, &ADDRESSES),
            version_2(0x21, 0x11, &truncated),
            version_2(0x21, 0x11, &[0; 5000]),
        ] {
            let error = read(&header).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{header:02X?}");
        }
    }
}
