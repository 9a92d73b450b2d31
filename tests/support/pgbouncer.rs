//! A real PgBouncer from Debian's package, in transaction mode, in front of a [`Postgres`] server.

use std::ffi::OsString;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::net::TcpStream;

use crate::ports::Port;
use crate::postgres::{PASSWORD, Postgres, as_server_user};
use crate::process::{Process, ProcessOptions};
use crate::wait::wait_until;

const PROGRAM: &str = "/usr/sbin/pgbouncer";
const IN_TIME: Duration = Duration::from_secs(60);

/// A pooler for the database `iot`. It ends when it is dropped.
#[derive(Debug)]
pub struct PgBouncer {
    _process: Process,
    port: Port,
}

impl PgBouncer {
    /// Starts a pooler with further lines of its configuration.
    ///
    /// # Panics
    /// When PgBouncer is not installed, or does not start.
    pub async fn start(database: &Postgres, settings: &str) -> Self {
        assert!(
            Path::new(PROGRAM).exists(),
            "PgBouncer is not installed: run scripts/setup.sh test"
        );
        let (port, server) = (Port::reserve(), database.address());
        let (users, file) = (database.path("users"), database.path("pgbouncer.ini"));
        let configuration = format!(
            "[databases]\niot = host={} port={}\n[pgbouncer]\nlisten_addr = {}\nlisten_port = {}\n\
             unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = {}\n\
             pool_mode = transaction\n{settings}\n",
            server.ip(),
            server.port(),
            port.address().ip(),
            port.address().port(),
            users.display()
        );
        fs::write(&users, format!("\"holdfast\" \"{PASSWORD}\"\n")).expect("the directory is ours");
        fs::write(&file, configuration).expect("the directory is ours");
        let mut arguments = as_server_user();
        arguments.extend([OsString::from(PROGRAM), file.into()]);
        let process = Process::start(&ProcessOptions {
            binary: Path::new("setpriv").to_owned(),
            arguments,
            environment: Vec::new(),
            log: database.path("pgbouncer.log"),
        });
        wait_until("PgBouncer listens", IN_TIME, async || {
            TcpStream::connect(port.address()).await.is_ok()
        })
        .await;
        Self {
            _process: process,
            port,
        }
    }

    /// Returns its TCP address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.port.address()
    }
}
