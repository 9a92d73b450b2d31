//! Measures the input that TLS and the handshakes hold before MQTT sees any of it.
//!
//! rustls does not report the size of its buffer. That size follows from the bytes that rustls has read
//! without returning plaintext, and from the free space that it offers to the next read.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

/// The buffer that rustls keeps for an idle connection.
const IDLE_BUFFER_BYTES: usize = 4096;
/// The header of a TLS record. Its last two bytes are the length of the rest.
const RECORD_HEADER_BYTES: usize = 5;

/// The measurements of one socket.
#[derive(Debug, Default)]
pub(crate) struct InputMeter {
    received: AtomicUsize,
    tls_buffer: AtomicUsize,
}

impl InputMeter {
    /// Returns the bytes that were read from the socket so far.
    pub(crate) fn received_bytes(&self) -> usize {
        self.received.load(Ordering::Relaxed)
    }

    /// Returns how much more memory TLS uses for input than it does for an idle connection.
    pub(crate) fn tls_buffer_bytes(&self) -> usize {
        self.tls_buffer.load(Ordering::Relaxed)
    }
}

/// Follows the boundaries of TLS records.
#[derive(Debug, Default)]
struct Records {
    /// The bytes of the current record that have arrived, including its header.
    arrived: usize,
    /// The last two bytes of the header that have arrived.
    length: u16,
    /// The bytes that rustls may still hold. Complete records can be parts of one handshake message.
    unprocessed: usize,
}

impl Records {
    fn follow(&mut self, mut bytes: &[u8]) {
        self.unprocessed = self.unprocessed.saturating_add(bytes.len());
        while let Some((first, rest)) = bytes.split_first() {
            if self.arrived < RECORD_HEADER_BYTES {
                self.length = (self.length << 8) | u16::from(*first);
                self.arrived += 1;
                bytes = rest;
            } else {
                let taken = self.missing_bytes().min(bytes.len());
                self.arrived += taken;
                bytes = bytes.get(taken..).unwrap_or_default();
            }
            if self.arrived >= RECORD_HEADER_BYTES && self.missing_bytes() == 0 {
                self.arrived = 0;
            }
        }
    }

    /// Returns by how much the buffer of rustls has grown, if that buffer has this much free space.
    fn buffer_growth(&self, free_bytes: usize) -> usize {
        let size = self.unprocessed.saturating_add(free_bytes);
        size.saturating_sub(IDLE_BUFFER_BYTES)
    }

    /// Returns the bytes that complete the current record, once its header has arrived.
    fn missing_bytes(&self) -> usize {
        (RECORD_HEADER_BYTES + usize::from(self.length)).saturating_sub(self.arrived)
    }
}

/// A socket that updates an [`InputMeter`].
#[derive(Debug)]
pub(crate) struct Metered {
    stream: TcpStream,
    meter: Arc<InputMeter>,
    /// `None` if the socket does not carry TLS.
    records: Option<Records>,
}

impl Metered {
    /// Wraps a socket that does not carry TLS.
    pub(super) fn plain(stream: TcpStream, meter: &Arc<InputMeter>) -> Self {
        Self {
            stream,
            meter: Arc::clone(meter),
            records: None,
        }
    }

    /// Wraps a socket whose next byte starts a TLS record.
    pub(super) fn tls(stream: TcpStream, meter: &Arc<InputMeter>) -> Self {
        Self {
            records: Some(Records::default()),
            ..Self::plain(stream, meter)
        }
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(records) = &this.records {
            // rustls reads only when it has returned all plaintext.
            let growth = records.buffer_growth(buffer.remaining());
            this.meter.tls_buffer.store(growth, Ordering::Relaxed);
        }
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
        let arrived = buffer.filled().get(filled_before..).unwrap_or_default();
        let received = &this.meter.received;
        received.fetch_add(arrived.len(), Ordering::Relaxed);
        if let Some(records) = &mut this.records {
            records.follow(arrived);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// A TLS connection after its handshake.
#[derive(Debug)]
pub(crate) struct Encrypted(TlsStream<Metered>);

/// A reader without data, which notes the free space that it is offered.
struct Probe {
    free_bytes: usize,
}

impl io::Read for Probe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.free_bytes = buffer.len();
        Err(io::ErrorKind::WouldBlock.into())
    }
}

impl Encrypted {
    pub(super) fn new(stream: TlsStream<Metered>) -> Self {
        let mut encrypted = Self(stream);
        encrypted.measure();
        encrypted
    }

    /// Updates the meter when rustls has processed every complete record. rustls shrinks its buffer only
    /// before a read, which a paused connection does not make, so this starts a read that finds nothing.
    fn measure(&mut self) {
        let (socket, connection) = self.0.get_mut();
        let Some(records) = &mut socket.records else {
            return;
        };
        records.unprocessed = records.arrived;
        let mut probe = Probe { free_bytes: 0 };
        drop(connection.read_tls(&mut probe));
        // rustls returns an error again to the next read.
        let state = connection.process_new_packets();
        let plaintext_bytes = state.map_or(0, |state| state.plaintext_bytes_to_read());
        let bytes = plaintext_bytes.saturating_add(records.buffer_growth(probe.free_bytes));
        socket.meter.tls_buffer.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn meter(&self) -> &Arc<InputMeter> {
        let (socket, _) = self.0.get_ref();
        &socket.meter
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.0).poll_read(context, buffer))?;
        self.measure();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_of_each_record_is_found_however_the_bytes_arrive() {
        let (mut stream, mut starts) = (Vec::new(), vec![0]);
        for length in [1_u16, 0, 255, 256, 0, 16_401, 3] {
            stream.extend([23, 3, 3]);
            stream.extend(length.to_be_bytes());
            stream.extend(std::iter::repeat_n(0xFF, length.into()));
            starts.push(stream.len());
        }
        for read_bytes in [1, 2, 5, 6, 7, 4_096, stream.len()] {
            let (mut records, mut position) = (Records::default(), 0);
            for bytes in stream.chunks(read_bytes) {
                records.follow(bytes);
                position += bytes.len();
                let start = starts.iter().rfind(|start| **start <= position).unwrap();
                assert_eq!(records.arrived, position - start, "{read_bytes}");
                assert_eq!(records.unprocessed, position);
            }
        }
    }
}
