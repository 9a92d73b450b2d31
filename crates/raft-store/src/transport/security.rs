//! Peer authentication: none, a shared secret, or mutual TLS.
//!
//! Both sides authenticate once per connection, before the first call, so an unauthenticated client
//! never reaches gRPC. Each call also names the cluster and node, and is refused if they do not
//! match ([`crate::Dialer::admit`]).
//!
//! Invariants:
//! - A handshake is limited to [`HANDSHAKE_TIMEOUT`], and at most [`HANDSHAKES_MAX`] are in
//!   progress.
//! - At most [`ACCEPTED_MAX`] accepted connections are open, including those in a handshake.
//! - Every refusal is counted; each refused peer is logged once a minute.

mod refusals;
mod secret;
mod tls;

use std::borrow::Borrow;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tonic::transport::server::{Connected, TcpConnectInfo};

pub use refusals::refuse_peer;
pub use secret::PeerSecret;
pub use tls::PeerTls;

/// How long a peer may take to authenticate.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum concurrent handshakes; further connections wait to be accepted.
const HANDSHAKES_MAX: usize = 64;
/// The connections that the other members of the largest cluster open to one node: one per service,
/// and a few probes.
const MEMBER_CONNECTIONS_MAX: usize = 6 * 16;
/// Maximum open connections of the cluster port; further ones wait to be accepted.
const ACCEPTED_MAX: usize = MEMBER_CONNECTIONS_MAX + HANDSHAKES_MAX;
/// The number of file descriptors to reserve for connections to and from peers.
pub const PEER_SOCKETS_MAX: usize = ACCEPTED_MAX + MEMBER_CONNECTIONS_MAX;
/// Delay after `accept` fails, for example when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The first bytes of every HTTP/2 connection (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Delay before an incomplete preface is examined again.
const PREFACE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// How nodes authenticate each other.
#[derive(Clone, Debug, Default)]
pub enum PeerSecurity {
    /// No authentication: only for an isolated, trusted network.
    #[default]
    Open,
    /// Each node proves that it knows the secret. Later traffic is neither encrypted nor signed.
    Secret(PeerSecret),
    /// Mutual TLS, with a certificate from the cluster's CA on each node.
    Tls(PeerTls),
}

impl PeerSecurity {
    async fn accept(&self, socket: TcpStream) -> io::Result<Socket> {
        match self {
            Self::Open => {
                wait_for_preface(&socket).await?;
                Ok(Socket::Tcp(socket))
            }
            Self::Secret(secret) => secret.accept(socket).await.map(Socket::Tcp),
            Self::Tls(tls) => Ok(Socket::Tls(Box::new(tls.accept(socket).await?))),
        }
    }

    /// Authenticates the peer at `host` on a new connection.
    pub(crate) async fn connect(&self, host: &str, socket: TcpStream) -> io::Result<PeerIo> {
        let secured = match self {
            Self::Open => Ok(Socket::Tcp(socket)),
            Self::Secret(secret) => secret.connect(socket).await.map(Socket::Tcp),
            Self::Tls(tls) => tls
                .connect(host, socket)
                .await
                .map(|stream| Socket::Tls(Box::new(stream))),
        };
        let socket = secured.inspect_err(|error| self.report(host, error))?;
        Ok(PeerIo {
            socket,
            _slot: None,
        })
    }

    /// Counts and logs a failed authentication. A disconnect is not counted, because the peer may
    /// have been stopped.
    fn report(&self, peer: &str, error: &io::Error) {
        if error.kind() != io::ErrorKind::InvalidData {
            tracing::debug!(peer, %error, "peer disconnected during the handshake");
            return;
        }
        let reason = match self {
            Self::Open => return,
            Self::Secret(_) => "secret",
            Self::Tls(_) => "tls",
        };
        refuse_peer(peer, reason, &error.to_string());
    }
}

/// Waits until the HTTP/2 server can accept or reject a connection. The server's pings start only
/// after the preface, so until then only the handshake timeout frees the slot of a silent connection.
async fn wait_for_preface(socket: &TcpStream) -> io::Result<()> {
    let mut buffer = [0; PREFACE.len()];
    loop {
        let length = socket.peek(&mut buffer).await?;
        let is_incomplete = (1..PREFACE.len()).contains(&length);
        if !is_incomplete || buffer.get(..length) != PREFACE.get(..length) {
            return Ok(());
        }
        sleep(PREFACE_RETRY_DELAY).await;
    }
}

/// Returns the authenticated connections of a listening socket, for a server from
/// [`crate::server_builder`]. Two servers may use one socket in turn.
pub fn incoming(
    listener: impl Borrow<TcpListener> + Send + Sync,
    security: PeerSecurity,
) -> impl Stream<Item = io::Result<PeerIo>> + Send {
    let slots = Arc::new(Semaphore::new(ACCEPTED_MAX));
    let sockets = stream::unfold((listener, slots), |(listener, slots)| async move {
        // The semaphore is never closed.
        let slot = Arc::clone(&slots).acquire_owned().await.ok()?;
        let socket: &TcpListener = listener.borrow();
        Some(((socket.accept().await, slot), (listener, slots)))
    });
    let secured = sockets.map(move |(accepted, slot)| {
        let security = security.clone();
        async move {
            match accepted {
                Ok((socket, address)) => Some(PeerIo {
                    socket: secured(&security, socket, address.ip()).await?,
                    _slot: Some(slot),
                }),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a peer connection");
                    sleep(ACCEPT_RETRY_DELAY).await;
                    None
                }
            }
        }
    });
    secured
        .buffer_unordered(HANDSHAKES_MAX)
        .filter_map(|stream| std::future::ready(stream.map(Ok)))
}

async fn secured(
    security: &PeerSecurity,
    socket: TcpStream,
    address: std::net::IpAddr,
) -> Option<Socket> {
    // tonic sets no options on sockets that it did not open. Without this, small messages wait up
    // to 40 ms for the delayed ACK of earlier ones.
    if let Err(error) = socket.set_nodelay(true) {
        tracing::debug!(%address, %error, "failed to set TCP_NODELAY");
    }
    match timeout(HANDSHAKE_TIMEOUT, security.accept(socket)).await {
        Ok(Ok(stream)) => Some(stream),
        Ok(Err(error)) => {
            security.report(&address.to_string(), &error);
            None
        }
        Err(_elapsed) if matches!(security, PeerSecurity::Open) => None,
        Err(_elapsed) => {
            refuse_peer(&address.to_string(), "timeout", "handshake timed out");
            None
        }
    }
}

/// A connection between nodes.
#[derive(Debug)]
pub struct PeerIo {
    socket: Socket,
    /// Counts an accepted connection toward [`ACCEPTED_MAX`].
    _slot: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
enum Socket {
    /// A plain TCP connection, not encrypted.
    Tcp(TcpStream),
    /// A TCP connection encrypted with TLS.
    Tls(Box<tokio_rustls::TlsStream<TcpStream>>),
}

impl Connected for PeerIo {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        match &self.socket {
            Socket::Tcp(socket) => socket.connect_info(),
            Socket::Tls(stream) => stream.get_ref().0.connect_info(),
        }
    }
}

impl AsyncRead for PeerIo {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.get_mut().socket {
            Socket::Tcp(socket) => Pin::new(socket).poll_read(context, buffer),
            Socket::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for PeerIo {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().socket {
            Socket::Tcp(socket) => Pin::new(socket).poll_write(context, bytes),
            Socket::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().socket {
            Socket::Tcp(socket) => Pin::new(socket).poll_write_vectored(context, slices),
            Socket::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.socket {
            Socket::Tcp(socket) => socket.is_write_vectored(),
            Socket::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().socket {
            Socket::Tcp(socket) => Pin::new(socket).poll_flush(context),
            Socket::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().socket {
            Socket::Tcp(socket) => Pin::new(socket).poll_shutdown(context),
            Socket::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_connection_beyond_the_limit_waits_until_another_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let connect = async || {
            let mut socket = TcpStream::connect(address).await.unwrap();
            socket.write_all(PREFACE).await.unwrap();
            socket
        };
        let mut incoming = pin!(incoming(listener, PeerSecurity::Open));
        let mut open = Vec::new();
        for _ in 0..ACCEPTED_MAX {
            open.push((connect().await, incoming.next().await.unwrap().unwrap()));
        }
        let _waiting = connect().await;
        assert!(timeout(ACCEPT_RETRY_DELAY, incoming.next()).await.is_err());
        open.pop();
        assert!(incoming.next().await.unwrap().is_ok());
    }

    #[tokio::test]
    async fn a_connection_that_stalls_in_the_preface_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut stalled = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        stalled.write_all(b"PRI").await.unwrap();
        let mut incoming = pin!(incoming(listener, PeerSecurity::Open));
        tokio::select! {
            _ = incoming.next() => panic!("the connection was accepted"),
            read = stalled.read_u8() => assert!(read.is_err()),
        }
    }
}
