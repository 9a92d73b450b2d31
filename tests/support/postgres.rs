//! A real PostgreSQL server from Debian's package, on a free port and in a temporary directory.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Signal, geteuid};
use tempfile::TempDir;
use tokio::process::Command;

use crate::certificates::{Authority, Subject};
use crate::ports::Port;
use crate::process::{Process, ProcessOptions};
use crate::wait::{let_pass, wait_until};

/// The password of the user `holdfast`, who owns the database `iot`.
pub const PASSWORD: &str = "swordfish";
const IN_TIME: Duration = Duration::from_secs(60);
/// The server refuses to run as root.
const NOBODY: u32 = 65_534;

/// A server that requires a password over TCP, and offers TLS with a certificate for `localhost`.
#[derive(Debug)]
pub struct Postgres {
    process: Option<Process>,
    directory: TempDir,
    programs: PathBuf,
    port: Port,
}

impl Postgres {
    /// Starts a server without the user and database.
    ///
    /// # Panics
    /// When PostgreSQL is not installed, or does not start.
    pub async fn empty() -> Self {
        let versions = fs::read_dir("/usr/lib/postgresql")
            .into_iter()
            .flatten()
            .flatten();
        let programs = versions
            .map(|it| it.path().join("bin"))
            .filter(|it| it.join("initdb").exists());
        let mut server = Self {
            process: None,
            directory: TempDir::new().expect("a temporary directory"),
            programs: programs
                .max()
                .expect("PostgreSQL is installed: run scripts/setup.sh test"),
            port: Port::reserve(),
        };
        let authority = Authority::new("database");
        authority.write(server.directory.path(), "ca");
        let (certificate, key) = authority.issue(&Subject::new("localhost"));
        for (name, content) in [
            ("server.crt", &*certificate),
            ("server.key", &key),
            ("password", PASSWORD),
        ] {
            fs::write(server.path(name), content).expect("the directory is ours");
        }
        fs::set_permissions(server.path("server.key"), Permissions::from_mode(0o600))
            .expect("the file is ours");
        for path in [server.path(""), server.path("server.key")]
            .iter()
            .filter(|_| geteuid().is_root())
        {
            chown(path, Some(NOBODY), None).expect("root may change the owner");
        }
        let arguments = [
            "-U",
            "postgres",
            "-E",
            "UTF8",
            "--no-locale",
            "--no-sync",
            "--auth-local=trust",
            "--auth-host=scram-sha-256",
        ];
        let status = server
            .spawn("initdb", arguments.map(String::from).into())
            .wait_exit(IN_TIME)
            .await;
        assert!(status.is_some_and(|it| it.success()), "{}", server.log());
        server.start().await;
        server
    }

    /// Starts a server with the user `holdfast` and its database `iot`.
    pub async fn with_database() -> Self {
        let server = Self::empty().await;
        let user = format!("CREATE USER holdfast PASSWORD '{PASSWORD}'");
        server.query_in("postgres", &user).await;
        server
            .query_in("postgres", "CREATE DATABASE iot OWNER holdfast")
            .await;
        server
    }

    /// Returns one of its files: `ca.crt`, or `password`.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns its TCP address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.port.address()
    }

    /// Returns the `[[sink]]` named `db`, which connects to this server through `address`.
    #[must_use]
    pub fn sink(&self, address: SocketAddr, filter: &str) -> String {
        format!(
            "[[sink]]\nname = \"db\"\nurl = \"postgres://holdfast@{address}/iot\"\npassword_file = {:?}\ntopics = [{filter:?}]\n",
            self.path("password")
        )
    }

    /// Starts the stopped server, and waits until it has recovered.
    pub async fn start(&mut self) {
        let directory = self.directory.path().display();
        let settings = [
            format!("listen_addresses={}", self.address().ip()),
            format!("port={}", self.address().port()),
            format!("unix_socket_directories={directory}"),
            format!("ssl_cert_file={directory}/server.crt"),
            format!("ssl_key_file={directory}/server.key"),
            "ssl=on".to_owned(),
            "dynamic_shared_memory_type=mmap".to_owned(),
        ];
        let arguments = settings.into_iter().flat_map(|it| ["-c".to_owned(), it]);
        self.process = Some(self.spawn("postgres", arguments.collect()));
        wait_until("PostgreSQL has started", IN_TIME, async || {
            let_pass(Duration::from_millis(50)).await;
            self.try_query("postgres", "SELECT").await.is_ok()
        })
        .await;
    }

    /// Ends the server without a checkpoint, as a crash does.
    ///
    /// # Panics
    /// When it does not end.
    pub async fn crash(&mut self) {
        let mut process = self.process.take().expect("it runs");
        process.signal(Signal::QUIT);
        assert!(process.wait_exit(IN_TIME).await.is_some());
    }

    /// Runs SQL in the database `iot` as the superuser. Returns the rows, with `|` between columns.
    pub async fn query(&self, sql: &str) -> Vec<String> {
        self.query_in("iot", sql).await
    }

    /// Like [`Self::query`], in any database.
    ///
    /// # Panics
    /// When the statement fails.
    pub async fn query_in(&self, database: &str, sql: &str) -> Vec<String> {
        let rows = self.try_query(database, sql).await;
        rows.unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    /// Returns the number of rows in a table, which is 0 if it does not exist.
    pub async fn count(&self, table: &str) -> u64 {
        let rows = self
            .try_query("iot", &format!("SELECT count(*) FROM {table}"))
            .await;
        rows.ok()
            .and_then(|it| it.first()?.parse().ok())
            .unwrap_or(0)
    }

    /// Returns a command that runs SQL in the database `iot` as a user.
    #[must_use]
    pub fn psql_as(&self, user: &str, sql: &str) -> Command {
        self.psql((user, "iot"), sql)
    }

    fn psql(&self, (user, database): (&str, &str), sql: &str) -> Command {
        let mut psql = Command::new(self.programs.join("psql"));
        psql.args(["-XAtq", "-U", user, "-d", database, "-c", sql, "-h"])
            .arg(self.directory.path())
            .env("PGPORT", self.address().port().to_string());
        psql
    }

    async fn try_query(&self, database: &str, sql: &str) -> Result<Vec<String>, String> {
        let output = self.psql(("postgres", database), sql).output().await;
        let output = output.expect("psql starts");
        let rows = String::from_utf8_lossy(&output.stdout)
            .lines()
            .map(String::from)
            .collect();
        let error = || String::from_utf8_lossy(&output.stderr).into_owned();
        output.status.success().then_some(rows).ok_or_else(error)
    }

    fn spawn(&self, program: &str, arguments: Vec<String>) -> Process {
        let mut all = as_server_user();
        all.push(self.programs.join(program).into());
        all.extend(arguments.into_iter().map(OsString::from));
        Process::start(&ProcessOptions {
            binary: Path::new("setpriv").to_owned(),
            arguments: all,
            environment: vec![("PGDATA".into(), self.path("data").into())],
            log: self.path("log"),
        })
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }
}

/// Returns the arguments of `setpriv` that run a server without root, and end it with the test.
pub(crate) fn as_server_user() -> Vec<OsString> {
    let mut arguments = Vec::new();
    if geteuid().is_root() {
        arguments.push(format!("--reuid={NOBODY}").into());
        arguments.push(format!("--regid={NOBODY}").into());
        arguments.push("--clear-groups".into());
    }
    // A change of the user clears the signal that ends the process with the test.
    arguments.push("--pdeathsig=QUIT".into());
    arguments
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // Unlike a kill, this ends its child processes and frees its shared memory.
        if self.process.is_some() {
            let mut stop = std::process::Command::new("setpriv");
            stop.args(geteuid().is_root().then(|| format!("--reuid={NOBODY}")));
            stop.arg(self.programs.join("pg_ctl"))
                .args(["stop", "-m", "immediate", "-D"]);
            stop.arg(self.path("data")).output().ok();
        }
    }
}
