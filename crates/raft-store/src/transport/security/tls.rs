//! Mutual TLS between nodes, with certificates that can be replaced at runtime.

use std::io;
use std::sync::Arc;

use parking_lot::RwLock;
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// A node's certificate and trusted CAs, used for new connections.
#[derive(Clone, Debug)]
pub struct PeerTls(Arc<RwLock<Current>>);

#[derive(Clone, Debug)]
struct Current {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl PeerTls {
    /// Creates the TLS settings. `server` must require a client certificate, and `client` must have
    /// one.
    #[must_use]
    pub fn new(server: Arc<ServerConfig>, client: Arc<ClientConfig>) -> Self {
        Self(Arc::new(RwLock::new(Current { server, client })))
    }

    /// Replaces the settings for new connections; open connections are unaffected.
    pub fn replace(&self, server: Arc<ServerConfig>, client: Arc<ClientConfig>) {
        let mut current = self.0.write();
        *current = Current { server, client };
    }

    fn current(&self) -> Current {
        let current = self.0.read();
        current.clone()
    }

    /// Performs the server side of the handshake.
    ///
    /// # Errors
    /// `InvalidData` if the client's certificate is rejected. Any other kind means that the
    /// connection failed.
    pub(super) async fn accept(&self, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let acceptor = TlsAcceptor::from(self.current().server);
        Ok(acceptor.accept(socket).await?.into())
    }

    /// Performs the client side of the handshake.
    ///
    /// # Errors
    /// `InvalidData` if the certificate of the server at `host` is rejected. Any other kind means
    /// that the connection failed.
    pub(super) async fn connect(
        &self,
        host: &str,
        socket: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.current().client);
        Ok(connector.connect(name, socket).await?.into())
    }
}
