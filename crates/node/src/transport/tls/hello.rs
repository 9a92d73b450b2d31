//! Reads the ClientHello, and finds the record size that the client requests.
//!
//! rustls ignores both size extensions. It does not confirm them either, which a small device has to
//! accept from many servers: it then works for as long as the records happen to fit.

use std::io;

use tls_parser::{TlsExtension, parse_tls_extension_unknown};
use tls_parser::{
    TlsExtensionType, TlsMessage, TlsMessageHandshake, parse_tls_message_handshake,
    parse_tls_raw_record,
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::rustls::server::{Accepted, Acceptor};

/// The bytes that are read at a time.
const READ_BYTES: usize = 2_048;
/// The smallest `record_size_limit` (RFC 8449, section 4).
const RECORD_SIZE_LIMIT_MIN: u16 = 64;

/// A complete ClientHello.
pub(super) struct Hello {
    pub(super) accepted: Accepted,
    /// The most plaintext bytes that the client wants in a record.
    pub(super) record_bytes_max: Option<usize>,
}

/// Reads a ClientHello, whose size rustls bounds.
///
/// # Errors
/// The connection ends, or the client sends something else. It then gets an alert.
pub(super) async fn read(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<Hello> {
    let (mut acceptor, mut records) = (Acceptor::default(), Vec::new());
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let count = stream.read(&mut buffer).await?;
        let mut new = buffer.get(..count).unwrap_or_default();
        if new.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "tls handshake eof",
            ));
        }
        records.extend_from_slice(new);
        while !new.is_empty() && acceptor.read_tls(&mut new)? > 0 {}
        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => {
                let record_bytes_max = requested_size(&records);
                return Ok(Hello {
                    accepted,
                    record_bytes_max,
                });
            }
            Err((error, mut alert)) => {
                let mut bytes = Vec::new();
                alert.write_all(&mut bytes)?;
                // The client's error is more useful than one of this write.
                drop(stream.write_all(&bytes).await);
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        }
    }
}

/// Returns the smallest size that a valid extension of the ClientHello in these records requests.
fn requested_size(mut records: &[u8]) -> Option<usize> {
    let mut handshake = Vec::new();
    while let Ok((rest, record)) = parse_tls_raw_record(records) {
        handshake.extend_from_slice(record.data);
        records = rest;
    }
    let (_, message) = parse_tls_message_handshake(&handshake).ok()?;
    let TlsMessage::Handshake(TlsMessageHandshake::ClientHello(hello)) = message else {
        return None;
    };
    let (mut extensions, mut sizes) = (hello.ext?, Vec::new());
    // Other extensions are not interpreted, so that none of them can hide these.
    while let Ok((rest, TlsExtension::Unknown(kind, data))) =
        parse_tls_extension_unknown(extensions)
    {
        sizes.extend(size_of_extension(kind, data));
        extensions = rest;
    }
    sizes.into_iter().min()
}

fn size_of_extension(kind: TlsExtensionType, data: &[u8]) -> Option<usize> {
    match (kind, data) {
        // RFC 6066, section 4.
        (TlsExtensionType::MaxFragmentLength, &[code @ 1..=4]) => Some(256 << code),
        // In TLS 1.3, the limit includes a byte for the content type.
        (TlsExtensionType::RecordSizeLimit, &[high, low]) => {
            let limit = u16::from_be_bytes([high, low]);
            (limit >= RECORD_SIZE_LIMIT_MIN).then(|| usize::from(limit) - 1)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sized(length_bytes: usize, content: &[u8]) -> Vec<u8> {
        [
            &content.len().to_be_bytes()[size_of::<usize>() - length_bytes..],
            content,
        ]
        .concat()
    }

    /// Returns a ClientHello in records of at most `fragment` bytes.
    fn hello(extensions: &[(u8, &[u8])], fragment: usize) -> Vec<u8> {
        let signature_algorithms: (u8, &[u8]) = (13, &[0, 2, 4, 3]);
        let extensions = [signature_algorithms]
            .into_iter()
            .chain(extensions.iter().copied());
        let extensions =
            extensions.flat_map(|(kind, data)| [vec![0, kind], sized(2, data)].concat());
        let extensions = sized(2, &Vec::from_iter(extensions));
        let body = [
            &[3, 3][..],
            &[7; 32],
            &[0, 0, 2, 0xC0, 0x2B, 1, 0],
            &extensions,
        ]
        .concat();
        let message = [vec![1], sized(3, &body)].concat();
        let records = message.chunks(fragment);
        records
            .flat_map(|it| [vec![22, 3, 1], sized(2, it)].concat())
            .collect()
    }

    #[tokio::test]
    async fn either_extension_is_found_however_the_hello_is_split() {
        let padding = [0; 3 * READ_BYTES];
        for (extensions, wanted) in [
            (vec![], None),
            (vec![(1, &[1][..])], Some(512)),
            (vec![(21, &padding[..]), (1, &[4][..])], Some(4_096)),
            (vec![(1, &[5][..])], None),
            (vec![(28, &[0, 64][..])], Some(63)),
            (vec![(28, &[0, 63][..])], None),
            (vec![(28, &[64, 1][..]), (1, &[2][..])], Some(1_024)),
        ] {
            for fragment in [9, 16_384] {
                let (mut client, mut server) = tokio::io::duplex(7);
                let bytes = hello(&extensions, fragment);
                let (written, read) = tokio::join!(client.write_all(&bytes), read(&mut server));
                written.unwrap();
                assert_eq!(read.unwrap().record_bytes_max, wanted, "{fragment}");
            }
        }
    }
}
