//! One connection of the admin port, in the clear or encrypted.
//!
//! The handshake is a part of the first read, so that whoever is slow at it holds up nobody else.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};

/// What bytes are read from and written to.
pub(super) enum Stream {
    /// HTTP, which is not encrypted.
    Plain(TcpStream),
    /// HTTPS, before its first byte.
    Handshake(Box<Accept<TcpStream>>),
    /// HTTPS, after the TLS handshake.
    Encrypted(Box<TlsStream<TcpStream>>),
    /// There was no handshake.
    Failed,
}

impl Stream {
    pub(super) fn encrypted(stream: TcpStream, config: Arc<ServerConfig>) -> Self {
        Self::Handshake(Box::new(TlsAcceptor::from(config).accept(stream)))
    }

    /// Whatever carries the bytes, once the handshake is over.
    fn poll_carrier(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Pin<&mut dyn Carrier>>> {
        if let Self::Handshake(accept) = self {
            match ready!(Pin::new(&mut **accept).poll(context)) {
                Ok(stream) => *self = Self::Encrypted(Box::new(stream)),
                Err(error) => {
                    *self = Self::Failed;
                    tracing::info!(%error, "no TLS handshake on the admin port: is it asked with https://?");
                    return Poll::Ready(Err(error));
                }
            }
        }
        Poll::Ready(match self {
            Self::Plain(stream) => Ok(Pin::new(stream)),
            Self::Encrypted(stream) => Ok(Pin::new(&mut **stream)),
            Self::Handshake(_) | Self::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

/// What HTTP runs on, in the clear or encrypted.
trait Carrier: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Carrier for S {}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_carrier(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_carrier(context))?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_carrier(context))?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if matches!(*self, Self::Handshake(_) | Self::Failed) {
            // There is nothing to finish, and nobody to wait for.
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_carrier(context))?.poll_shutdown(context)
    }
}
