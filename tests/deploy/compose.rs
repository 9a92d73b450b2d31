//! A Compose cluster with its own directory, ports and project name.

use std::net::SocketAddr;
use std::process::{Output, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use testkit::ports::Port;
use testkit::wait_until;
use tokio::process::Command;

use crate::engine::{
    Engine, build_context, docker, docker_blocking, docker_text, output, write_for_containers,
};
use crate::tools::{prepared, read, run, succeeded};

pub(crate) const NODES: [u16; 3] = [1, 2, 3];
/// How long three containers may take to form a cluster on a busy machine.
pub(crate) const HEALTH_TIMEOUT: Duration = Duration::from_secs(90);

/// The first commands of a section of deploy/compose/README.md.
fn first_commands(section: &str) -> String {
    let readme = read("deploy/compose/README.md");
    let (_, rest) = readme
        .split_once(&format!("\n## {section}\n"))
        .expect("the section is there");
    let (_, rest) = rest.split_once("```sh\n").expect("it has commands");
    let (commands, _) = rest.split_once("```").expect("they end");
    commands.to_owned()
}

/// Three containers, which are removed on drop with their volumes and network.
pub(crate) struct Compose<'a> {
    engine: &'a Engine,
    command: Vec<String>,
    /// Two levels below `_checkout`, like deploy/compose.
    directory: TempDir,
    _checkout: TempDir,
    pub(crate) project: String,
    mqtt: Vec<Port>,
    tls: Vec<Port>,
    admin: Vec<Port>,
}

impl<'a> Compose<'a> {
    /// Copies deploy/compose, and creates the secrets with the commands of its README.
    pub(crate) fn new(engine: &'a Engine, command: &[String]) -> Self {
        let checkout = build_context();
        let directory =
            TempDir::new_in(checkout.path().join("deploy")).expect("a temporary directory");
        for file in [
            "docker-compose.yml",
            "docker-compose.tls.yml",
            "docker-compose.monitoring.yml",
            "docker-compose.postgres.yml",
        ] {
            let text = read(&format!("deploy/compose/{file}"));
            write_for_containers(directory.path(), file, text.as_bytes());
        }
        let text = read("deploy/compose/config/holdfast.toml");
        write_for_containers(
            &directory.path().join("config"),
            "holdfast.toml",
            text.as_bytes(),
        );
        for section in ["Start", "TLS"] {
            let commands = first_commands(section).replace("sudo ", "");
            let script = format!("set -e; cd '{}'\n{commands}", directory.path().display());
            succeeded(section, &run("/bin/sh".as_ref(), ["-c", &script]));
        }
        Self {
            engine,
            command: command.to_vec(),
            project: format!("holdfast-test-{}", std::process::id()),
            directory,
            _checkout: checkout,
            mqtt: NODES.map(|_| Port::reserve()).into(),
            tls: NODES.map(|_| Port::reserve()).into(),
            admin: NODES.map(|_| Port::reserve()).into(),
        }
    }

    /// A project for which the secrets were not created.
    pub(crate) fn without_secrets(engine: &'a Engine, command: &[String]) -> Self {
        let compose = Self::new(engine, command);
        std::fs::remove_dir_all(compose.directory.path().join("secrets")).expect("they are there");
        compose
    }

    /// Runs a Compose command.
    pub(crate) async fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]);
        command
            .args(["--project-name", &self.project])
            .args(arguments);
        command
            .current_dir(self.directory.path())
            .kill_on_drop(true)
            .stdin(Stdio::null());
        command
            .env("HOLDFAST_IMAGE", &self.engine.image)
            .env("HOLDFAST_BUILD_TARGET", "prebuilt")
            .env("GRAFANA_PASSWORD", "x")
            .env("COMPOSE_FILE", "docker-compose.yml:docker-compose.tls.yml");
        for (place, node) in NODES.into_iter().enumerate() {
            let port = |port: &Port| port.address().port().to_string();
            command.env(
                format!("HOLDFAST_MQTT_PORT_{node}"),
                port(&self.mqtt[place]),
            );
            command.env(format!("HOLDFAST_TLS_PORT_{node}"), port(&self.tls[place]));
            command.env(
                format!("HOLDFAST_ADMIN_PORT_{node}"),
                port(&self.admin[place]),
            );
        }
        if let Some(directory) = prepared("docker") {
            command.env("DOCKER_CONFIG", directory);
        }
        output(command).await
    }

    /// `up`, and waits until all are healthy.
    pub(crate) async fn up(&self) {
        let build = if self.engine.is_given {
            "--no-build"
        } else {
            "--build"
        };
        let up = self.run(&["up", "-d", build]).await;
        succeeded("up", &up);
        for node in NODES {
            self.wait_healthy(node).await;
        }
    }

    /// The published MQTT address.
    pub(crate) fn mqtt(&self, node: u16) -> SocketAddr {
        self.mqtt[usize::from(node) - 1].address()
    }

    /// `mosquitto_pub` over TLS, as the README has it.
    pub(crate) fn publish_over_tls(&self, node: u16) {
        let port = self.tls[usize::from(node) - 1].address().port().to_string();
        let mut command = std::process::Command::new("mosquitto_pub");
        command.current_dir(self.directory.path());
        command.args(["--cafile", "ca.pem", "-h", "localhost", "-p", &port]);
        command.args(["-q", "1", "-t", "demo/greeting", "-m", "hello"]);
        succeeded("mosquitto_pub", &command.output().expect("it runs"));
        let mut verify = std::process::Command::new("openssl");
        verify.current_dir(self.directory.path());
        verify.args([
            "verify",
            "-x509_strict",
            "-CAfile",
            "ca.pem",
            "config/tls/server.pem",
        ]);
        succeeded("openssl verify", &verify.output().expect("it runs"));
    }

    /// Replaces the configuration file by renaming, as editors do.
    pub(crate) fn edit_configuration(&self, from: &str, to: &str) {
        let directory = self.directory.path().join("config");
        let text = std::fs::read_to_string(directory.join("holdfast.toml")).expect("it is there");
        assert!(text.contains(from), "no {from}");
        let edited = write_for_containers(&directory, "edited", text.replace(from, to).as_bytes());
        std::fs::rename(edited, directory.join("holdfast.toml")).expect("it is ours");
    }

    /// The published admin address.
    pub(crate) fn admin(&self, node: u16) -> SocketAddr {
        self.admin[usize::from(node) - 1].address()
    }

    /// The container's ID, found by its labels because `compose ps -q` hides exited containers.
    pub(crate) async fn container(&self, node: u16) -> String {
        let project = format!("label=com.docker.compose.project={}", self.project);
        let service = format!("label=com.docker.compose.service=holdfast-{node}");
        let id = docker_text(&[
            "ps",
            "-aq",
            "--no-trunc",
            "--filter",
            &project,
            "--filter",
            &service,
        ])
        .await;
        assert!(
            !id.is_empty() && !id.contains('\n'),
            "containers of node {node}: {id:?}"
        );
        id
    }

    /// One field of `docker inspect`.
    pub(crate) async fn inspect(&self, node: u16, field: &str) -> String {
        let id = self.container(node).await;
        docker_text(&["inspect", "--format", field, &id]).await
    }

    pub(crate) async fn wait_healthy(&self, node: u16) {
        let what = format!("node {node} is healthy");
        wait_until(&what, HEALTH_TIMEOUT, async || {
            self.inspect(node, "{{.State.Health.Status}}").await == "healthy"
        })
        .await;
    }

    /// Whether a command in the container succeeds.
    pub(crate) async fn succeeds_inside(&self, node: u16, command: &[&str]) -> bool {
        let id = self.container(node).await;
        let arguments = [&["exec", &id], command].concat();
        output(docker(&arguments)).await.status.success()
    }

    pub(crate) fn network(&self) -> String {
        format!("{}_holdfast", self.project)
    }
}

impl Drop for Compose<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprint_logs(&self.project);
        }
        let label = format!("label=com.docker.compose.project={}", self.project);
        for (kind, list, remove) in [
            ("container", &["ls", "-aq"][..], &["rm", "-f", "-v"][..]),
            ("network", &["ls", "-q"], &["rm"]),
            ("volume", &["ls", "-q"], &["rm", "-f"]),
        ] {
            let mut command = std::process::Command::new("docker");
            command.arg(kind).args(list).args(["--filter", &label]);
            let found = command
                .output()
                .map(|output| output.stdout)
                .unwrap_or_default();
            for id in String::from_utf8_lossy(&found).split_whitespace() {
                docker_blocking(&[&[kind], remove, &[id]].concat());
            }
        }
    }
}

/// Reports the last lines of each node's log.
fn eprint_logs(project: &str) {
    let mut command = std::process::Command::new("docker");
    let label = format!("label=com.docker.compose.project={project}");
    command.args(["ps", "-aq", "--filter", &label]);
    let found = command
        .output()
        .map(|output| output.stdout)
        .unwrap_or_default();
    for id in String::from_utf8_lossy(&found).split_whitespace() {
        let mut logs = std::process::Command::new("docker");
        logs.args(["logs", "--tail", "30", id]);
        if let Ok(output) = logs.output() {
            testkit::report(&format!("log of {id}:\n{}", crate::tools::printed(&output)));
        }
    }
}
