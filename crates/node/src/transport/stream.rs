//! The byte stream of a connection, over any transport. Plain TCP has its own path, without a lock
//! or an extra layer.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf, ReadHalf, WriteHalf, split};
use tokio::net::{TcpStream, UnixStream, tcp, unix};

use super::metered::{Encrypted, InputMeter, Metered};
use super::websocket::WebSocket;

/// The most bytes that TLS and WebSocket are given before they have passed the earlier ones to the socket.
/// Every slow reader of a broadcast holds that much outside the budget for buffers. With their headers,
/// these bytes fit into an allocation of 4 KiB.
const LAYER_BYTES_MAX: usize = 4_000;

/// The MQTT byte stream of a connection.
#[derive(Debug)]
pub(crate) enum Transport {
    /// Kind `mqtt`: plain TCP.
    Tcp(TcpStream),
    /// Kind `unix`: a Unix domain socket.
    Unix(UnixStream),
    /// Kind `mqtts`: TLS over TCP.
    Tls(Box<Encrypted>),
    /// Kind `ws`: WebSocket over TCP.
    Ws(Box<WebSocket<Metered>>),
    /// Kind `wss`: WebSocket over TLS.
    Wss(Box<WebSocket<Encrypted>>),
}

impl Transport {
    /// Returns the meter of a connection with TLS.
    pub(crate) fn tls_meter(&self) -> Option<Arc<InputMeter>> {
        match self {
            Self::Tcp(_) | Self::Unix(_) | Self::Ws(_) => None,
            Self::Tls(stream) => Some(Arc::clone(stream.meter())),
            Self::Wss(stream) => Some(Arc::clone(stream.get_ref().meter())),
        }
    }

    /// Splits the connection into a read half and a write half.
    pub(crate) fn into_split(self) -> (Reader, Writer) {
        let (reader, half) = match self {
            Self::Tcp(stream) => {
                let (reader, writer) = stream.into_split();
                (Reader::Tcp(reader), Half::Tcp(writer))
            }
            Self::Unix(stream) => {
                let (reader, writer) = stream.into_split();
                (Reader::Unix(reader), Half::Unix(writer))
            }
            Self::Tls(stream) => layered(Layered::Tls(stream)),
            Self::Ws(stream) => layered(Layered::Ws(stream)),
            Self::Wss(stream) => layered(Layered::Wss(stream)),
        };
        let writer = Writer {
            half,
            is_unflushed: false,
        };
        (reader, writer)
    }
}

fn layered(stream: Layered) -> (Reader, Half) {
    let (reader, writer) = split(stream);
    (Reader::Layered(reader), Half::Layered(writer))
}

/// The read half of a connection.
#[derive(Debug)]
pub(crate) enum Reader {
    /// Plain TCP, without TLS or WebSocket.
    Tcp(tcp::OwnedReadHalf),
    /// A Unix domain socket.
    Unix(unix::OwnedReadHalf),
    /// TLS, WebSocket, or both.
    Layered(ReadHalf<Layered>),
    /// The socket was dropped, so the input has ended.
    Closed,
}

impl AsyncRead for Reader {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(half) => Pin::new(half).poll_read(context, buffer),
            Self::Unix(half) => Pin::new(half).poll_read(context, buffer),
            Self::Layered(half) => Pin::new(half).poll_read(context, buffer),
            Self::Closed => Poll::Ready(Ok(())),
        }
    }
}

/// The write half of a connection.
#[derive(Debug)]
pub(crate) struct Writer {
    half: Half,
    /// Whether TLS or WebSocket may have buffered bytes that have not reached the socket.
    is_unflushed: bool,
}

#[derive(Debug)]
enum Half {
    Tcp(tcp::OwnedWriteHalf),
    Unix(unix::OwnedWriteHalf),
    Layered(WriteHalf<Layered>),
    Closed,
}

impl Writer {
    /// The write half of a socket that was dropped. Every write fails.
    pub(crate) const CLOSED: Self = Self {
        half: Half::Closed,
        is_unflushed: false,
    };

    /// Returns whether TLS or WebSocket may have buffered bytes that need a flush.
    pub(crate) fn is_unflushed(&self) -> bool {
        self.is_unflushed
    }

    /// Writes a part of `output`, or flushes earlier writes if `output` is empty. Cancel-safe.
    ///
    /// # Errors
    /// The connection is closed.
    pub(crate) async fn write(&mut self, output: &mut bytes::BytesMut) -> io::Result<usize> {
        if output.is_empty() {
            self.flush().await?;
            return Ok(0);
        }
        match self.write_buf(output).await? {
            0 => Err(io::ErrorKind::WriteZero.into()),
            written => Ok(written),
        }
    }
}

/// Writes pieces of `bytes` for as long as the socket takes them. At most the last piece stays buffered.
fn poll_write_flushed(
    half: &mut WriteHalf<Layered>,
    is_unflushed: &mut bool,
    context: &mut Context<'_>,
    bytes: &[u8],
) -> Poll<io::Result<usize>> {
    let mut rest = bytes;
    while !*is_unflushed || Pin::new(&mut *half).poll_flush(context)?.is_ready() {
        *is_unflushed = false;
        if rest.is_empty() {
            return Poll::Ready(Ok(bytes.len()));
        }
        let piece = rest.get(..LAYER_BYTES_MAX).unwrap_or(rest);
        match Pin::new(&mut *half).poll_write(context, piece)? {
            Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            Poll::Ready(taken) => rest = rest.get(taken..).unwrap_or_default(),
            Poll::Pending => break,
        }
        *is_unflushed = true;
    }
    match bytes.len().saturating_sub(rest.len()) {
        0 => Poll::Pending,
        written => Poll::Ready(Ok(written)),
    }
}

impl AsyncWrite for Writer {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match &mut this.half {
            Half::Tcp(half) => Pin::new(half).poll_write(context, bytes),
            Half::Unix(half) => Pin::new(half).poll_write(context, bytes),
            Half::Layered(half) => poll_write_flushed(half, &mut this.is_unflushed, context, bytes),
            Half::Closed => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flushed = match &mut this.half {
            Half::Tcp(half) => Pin::new(half).poll_flush(context),
            Half::Unix(half) => Pin::new(half).poll_flush(context),
            Half::Layered(half) => Pin::new(half).poll_flush(context),
            Half::Closed => Poll::Ready(Ok(())),
        };
        this.is_unflushed &= flushed.is_pending();
        flushed
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().half {
            Half::Tcp(half) => Pin::new(half).poll_shutdown(context),
            Half::Unix(half) => Pin::new(half).poll_shutdown(context),
            Half::Layered(half) => Pin::new(half).poll_shutdown(context),
            Half::Closed => Poll::Ready(Ok(())),
        }
    }
}

/// A socket with TLS, WebSocket, or both.
#[derive(Debug)]
pub(crate) enum Layered {
    /// TLS over a TCP socket.
    Tls(Box<Encrypted>),
    /// WebSocket over a TCP socket.
    Ws(Box<WebSocket<Metered>>),
    /// WebSocket over TLS over TCP.
    Wss(Box<WebSocket<Encrypted>>),
}

impl AsyncRead for Layered {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Ws(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Wss(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Layered {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Ws(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Wss(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_flush(context),
            Self::Ws(stream) => Pin::new(stream).poll_flush(context),
            Self::Wss(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Ws(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Wss(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
