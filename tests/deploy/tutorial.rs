//! The cluster of `first-cluster.md` behind HAProxy, moved to loopback ports and a temporary directory.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;
use testkit::cluster::READY_WITHIN;
use testkit::ports::Port;
use testkit::{http, wait_until};

use crate::manual;
use crate::tools::{Daemon, binary, read, succeeded};

const PAGE: &str = "docs/operations/first-cluster.md";

/// One host of the tutorial.
struct Host {
    process: Option<Daemon>,
    peer: Port,
    mqtt: Port,
    admin: Port,
}

pub(crate) struct Tutorial {
    hosts: [Host; 3],
    haproxy: Option<Daemon>,
    frontend: Port,
    statistics: Port,
    directory: TempDir,
}

/// Replaces text that must exist.
pub(crate) fn replaced(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "no {from:?} in:\n{text}");
    text.replace(from, to)
}

impl Tutorial {
    /// Runs the first and the last step of the tutorial, and starts the nodes in between.
    pub(crate) async fn start(haproxy: &Path) -> Self {
        let mut tutorial = Self {
            hosts: [(); 3].map(|()| Host {
                process: None,
                peer: Port::reserve(),
                mqtt: Port::reserve(),
                admin: Port::reserve(),
            }),
            haproxy: None,
            frontend: Port::reserve(),
            statistics: Port::reserve(),
            directory: TempDir::new().unwrap(),
        };
        let [prepare] = manual::blocks(PAGE, "1. On your machine", "sh");
        tutorial.shell(&prepare);
        for id in 1..=3 {
            tutorial.relocate(id);
            tutorial.restart(id, &[]);
        }
        tutorial.start_haproxy(haproxy);
        tutorial.wait_backends(["UP"; 3]).await;
        let [configure] = manual::blocks(PAGE, "3. On one host, as root", "sh");
        let configure = replaced(&configure, "localhost:8080", &tutorial.admins()[0]);
        let configure = replaced(&configure, "/etc/holdfast/", "");
        tutorial.shell(&format!(
            "echo 'correct horse' >password; exec <password\n{configure}"
        ));
        tutorial
    }

    /// A file in the directory in which the tutorial's commands run.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn admins(&self) -> [String; 3] {
        let port = |host: &Host| format!("localhost:{}", host.admin.address().port());
        self.hosts.each_ref().map(port)
    }

    /// Runs a script, in which `holdfast` administers node 1.
    pub(crate) fn execute(&self, script: &str) -> Output {
        let mut bash = Command::new("bash");
        bash.args(["-ec", &format!("holdfast() {{ \"$0\" \"$@\"; }}\n{script}")]);
        bash.arg(binary()).current_dir(&self.directory);
        bash.env("HOLDFAST_URL", format!("https://{}", self.admins()[0]));
        bash.env("HOLDFAST_CA_FILE", "ca.pem");
        bash.env("HOLDFAST_TOKEN_FILE", "admin-tokens");
        bash.output().unwrap()
    }

    pub(crate) fn shell(&self, script: &str) {
        succeeded(script, &self.execute(script));
    }

    pub(crate) fn kill(&mut self, id: usize) {
        self.hosts[id - 1].process = None;
    }

    /// Kills the node if it runs, and starts it with these environment variables.
    pub(crate) fn restart(&mut self, id: usize, environment: &[(&str, &str)]) {
        self.kill(id);
        let file = self.path(&format!("holdfast-{id}/holdfast.toml"));
        let mut command = Command::new(binary());
        command.args(["run", "--config"]).arg(&file);
        // The disk of the test machine may be nearly full.
        command.env("HOLDFAST_STORAGE__MIN_FREE_DISK", "0");
        command.envs(environment.iter().copied());
        let process = Daemon::start(&mut command, &file.with_extension("log"));
        self.hosts[id - 1].process = Some(process);
    }

    /// Publishes a retained message as the tutorial's user, through HAProxy.
    pub(crate) async fn publish(&self, payload: &str) {
        let port = self.frontend.address().port();
        let script = format!(
            "holdfast publish home/alice/door --qos 1 --retain -m {payload} \
             --url mqtts://localhost:{port} --user alice --password-file password"
        );
        wait_until(&script, READY_WITHIN, async || {
            self.execute(&script).status.success()
        })
        .await;
    }

    /// Waits until HAProxy gives the nodes these states.
    pub(crate) async fn wait_backends(&self, states: [&str; 3]) {
        wait_until(
            &format!("HAProxy reports {states:?}"),
            READY_WITHIN,
            async || {
                let answer = http::get(self.statistics.address(), "/;csv").await;
                let table = answer.map(|(_, body)| body).unwrap_or_default();
                let servers = table
                    .lines()
                    .filter(|row| row.starts_with("holdfast,holdfast-"));
                servers.filter_map(|row| row.split(',').nth(17)).eq(states)
            },
        )
        .await;
    }

    fn relocate(&self, id: usize) {
        let (host, home) = (&self.hosts[id - 1], self.path(&format!("holdfast-{id}")));
        let file = home.join("holdfast.toml");
        let mut text = std::fs::read_to_string(&file).unwrap();
        let home = home.display();
        let mqtt = format!("{}\"\nproxy_protocol = \"v1v2", host.mqtt.address());
        for (from, to) in [
            ("/etc/holdfast", home.to_string()),
            ("/var/lib/holdfast", format!("{home}/data")),
            ("0.0.0.0:7400", host.peer.address().to_string()),
            ("0.0.0.0:8883", mqtt),
            ("0.0.0.0:8080", host.admin.address().to_string()),
        ] {
            text = replaced(&text, from, &to);
        }
        for (id, host) in (1..).zip(&self.hosts) {
            let address = format!("localhost:{}", host.peer.address().port());
            text = replaced(&text, &format!("holdfast-{id}:7400"), &address);
        }
        std::fs::write(file, text).unwrap();
    }

    fn start_haproxy(&mut self, program: &Path) {
        const PORT: &str = ":${HOLDFAST_MQTT_PORT-1883}\"";
        let mut text = read("deploy/haproxy/haproxy.cfg");
        for (id, host) in (1..).zip(&self.hosts) {
            let server = format!(
                "{} port {}",
                host.mqtt.address(),
                host.admin.address().port()
            );
            text = replaced(&text, &format!("\"holdfast-{id}{PORT}"), &server);
        }
        text = replaced(
            &text,
            &format!("\"{PORT}"),
            &self.frontend.address().to_string(),
        );
        text = replaced(
            &text,
            "127.0.0.1:8404",
            &self.statistics.address().to_string(),
        );
        text = replaced(&text, "maxconn 100000", "maxconn 100");
        let file = self.path("haproxy.cfg");
        std::fs::write(&file, text).unwrap();
        let mut command = Command::new(program);
        command
            .arg("-f")
            .arg(&file)
            .env("HOLDFAST_CA_FILE", self.path("ca.pem"));
        self.haproxy = Some(Daemon::start(&mut command, &file.with_extension("log")));
    }
}
