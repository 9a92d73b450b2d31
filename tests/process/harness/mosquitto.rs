//! A real Mosquitto broker on a free port, for bridge and import tests.

use std::path::PathBuf;
use std::time::Duration;

use testkit::ports::Port;
use testkit::process::{Process, ProcessOptions};

const IN_TIME: Duration = Duration::from_secs(60);

/// A Mosquitto process with persistence enabled.
pub(crate) struct Mosquitto {
    directory: tempfile::TempDir,
    binary: PathBuf,
    pub(crate) port: Port,
    process: Option<Process>,
}

impl Mosquitto {
    /// Starts Mosquitto with the additional configuration `lines`. Returns `None` if it is not
    /// installed.
    pub(crate) fn start(lines: &str) -> Option<Self> {
        // Debian puts it where only root's search path looks.
        let binary = PathBuf::from("/usr/sbin/mosquitto");
        if !binary.exists() {
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let port = Port::reserve();
        let user = std::env::var("USER").unwrap_or_else(|_| "root".to_owned());
        let configuration = format!(
            "listener {} 127.0.0.1\nallow_anonymous true\nuser {user}\npersistence true\npersistence_location {}/\nmax_queued_messages 0\nmax_inflight_messages 100\nlog_type all\n{lines}\n",
            port.address().port(),
            directory.path().display()
        );
        std::fs::write(directory.path().join("mosquitto.conf"), configuration).unwrap();
        let mut mosquitto = Self {
            directory,
            binary,
            port,
            process: None,
        };
        mosquitto.run();
        Some(mosquitto)
    }

    fn run(&mut self) {
        self.process = Some(Process::start(&ProcessOptions {
            binary: self.binary.clone(),
            arguments: vec![
                "-c".into(),
                self.directory.path().join("mosquitto.conf").into(),
            ],
            environment: Vec::new(),
            log: self.directory.path().join("mosquitto.log"),
        }));
    }

    /// Stops Mosquitto, which saves its sessions only on shutdown, and returns its database file.
    pub(crate) async fn stop(&mut self) -> PathBuf {
        let mut process = self.process.take().unwrap();
        process.signal(rustix::process::Signal::TERM);
        process.wait_exit(IN_TIME).await.expect("it ends");
        self.directory.path().join("mosquitto.db")
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("mosquitto.log")).unwrap_or_default()
    }

    pub(crate) async fn restart(&mut self) {
        self.stop().await;
        self.run();
    }
}
