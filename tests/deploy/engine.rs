//! The Docker engine, the image of the binary under test, and cleanup.

use std::path::PathBuf;
use std::process::{Output, Stdio};

use tempfile::TempDir;
use tokio::process::Command;
use tokio::sync::{Mutex, MutexGuard, RwLockReadGuard};

use crate::tools::{MACHINE, binary, checkout, installed, prepared, run, succeeded};

/// One scenario at a time: each has three nodes.
static TURN: Mutex<()> = Mutex::const_new(());

/// A running engine with an image of the binary, which is removed on drop.
pub(crate) struct Engine {
    /// The image.
    pub(crate) image: String,
    /// The image existed before the test, and is kept.
    pub(crate) is_given: bool,
    _turn: (MutexGuard<'static, ()>, RwLockReadGuard<'static, ()>),
}

/// `docker` with arguments.
pub(crate) fn docker(arguments: &[&str]) -> Command {
    let mut command = Command::new("docker");
    command
        .args(arguments)
        .kill_on_drop(true)
        .stdin(Stdio::null());
    if let Some(directory) = prepared("docker") {
        command.env("DOCKER_CONFIG", directory);
    }
    command
}

/// Runs the command to completion.
pub(crate) async fn output(mut command: Command) -> Output {
    let output = command.output().await;
    output.unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// The output of `docker`, without the final newline.
///
/// # Panics
/// When it failed.
pub(crate) async fn docker_text(arguments: &[&str]) -> String {
    let output = output(docker(arguments)).await;
    succeeded(&format!("docker {arguments:?}"), &output)
        .trim_end()
        .to_owned()
}

/// Returns the parts of a checkout that the target `prebuilt` needs, with the binary under test.
pub(crate) fn build_context() -> TempDir {
    let context = TempDir::new().expect("a temporary directory");
    let dockerfile = "deploy/docker/Dockerfile";
    for (from, to) in [
        (binary(), "dist/holdfast"),
        (checkout(dockerfile), dockerfile),
    ] {
        let to = context.path().join(to);
        std::fs::create_dir_all(to.parent().expect("it has one")).expect("it is writable");
        std::fs::copy(from, to).expect("there is room");
    }
    context
}

impl Engine {
    /// Builds the image from the Dockerfile. Returns `None` if no engine is running.
    pub(crate) async fn start() -> Option<Self> {
        let turn = (TURN.lock().await, MACHINE.read().await);
        installed("docker")?;
        if !output(docker(&["info"])).await.status.success() {
            return None;
        }
        if let Ok(image) = std::env::var("HOLDFAST_TEST_IMAGE") {
            return Some(Self {
                image,
                is_given: true,
                _turn: turn,
            });
        }
        let image = format!("holdfast:test-{}", std::process::id());
        let context = build_context();
        let mut build = docker(&[
            "build", "--quiet", "--target", "prebuilt", "--tag", &image, "--file",
        ]);
        build
            .arg(checkout("deploy/docker/Dockerfile"))
            .arg(context.path());
        // The legacy builder is always available, while BuildKit may be a separate package.
        build.env("DOCKER_BUILDKIT", "0");
        succeeded("docker build", &output(build).await);
        Some(Self {
            image,
            is_given: false,
            _turn: turn,
        })
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if !self.is_given {
            docker_blocking(&["image", "rm", "--force", &self.image]);
        }
    }
}

/// Runs `docker` synchronously, for `Drop`. Failures are ignored; `docker ps` shows any leftovers.
pub(crate) fn docker_blocking(arguments: &[&str]) {
    let mut command = std::process::Command::new("docker");
    command
        .args(arguments)
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    drop(command.status());
}

/// The available Compose commands: the v2 plugin and the standalone 1.29.
pub(crate) async fn composes() -> Vec<Vec<String>> {
    let mut found = Vec::new();
    let plugin = output(docker(&["compose", "version"])).await;
    if plugin.status.success() {
        found.push(vec!["docker".to_owned(), "compose".to_owned()]);
    }
    if installed("docker-compose").is_some() {
        found.push(vec!["docker-compose".to_owned()]);
    }
    found
}

/// Writes a file that the container user can read.
pub(crate) fn write_for_containers(
    directory: &std::path::Path,
    name: &str,
    content: &[u8],
) -> PathBuf {
    use std::os::unix::fs::PermissionsExt as _;
    let set = |path: &std::path::Path, mode| {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)).expect("it is ours");
    };
    std::fs::create_dir_all(directory).expect("it is writable");
    set(directory, 0o755);
    let file = directory.join(name);
    std::fs::write(&file, content).expect("it is writable");
    set(&file, 0o644);
    file
}

/// Simulates the changes that dockerd makes: chains, rules, a bridge and forwarding.
const LIKE_DOCKERD: &str = "\
iptables -N DOCKER; iptables -N DOCKER-USER; iptables -P FORWARD DROP
iptables -A FORWARD -j DOCKER-USER; iptables -A FORWARD -o docker0 -j DOCKER
iptables -t nat -N DOCKER; iptables -t nat -A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
iptables -t nat -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
ip link add docker0 type bridge; ip link add br-0123456789ab type bridge
sysctl -q -w net.ipv4.ip_forward=1";

#[test]
fn an_engine_that_was_stopped_leaves_the_network_as_it_was() {
    let name = "an_engine_that_was_stopped_leaves_the_network_as_it_was";
    if !rustix::process::geteuid().is_root() || installed("iptables").is_none() {
        return testkit::skip(name, "needs root and iptables");
    }
    let directory = TempDir::new().expect("a temporary directory");
    let script = format!(
        "set -e; PATH=$PATH:/usr/sbin; cd '{root}'
        state() {{ iptables-save | grep -v '^#'; sysctl net.ipv4.ip_forward; ip -brief link; }}
        iptables -A INPUT -s 192.0.2.1 -j DROP; iptables -t nat -A PREROUTING -s 192.0.2.1 -j ACCEPT
        state >'{directory}/before'; scripts/network.sh save '{directory}'
        {LIKE_DOCKERD}
        iptables -A INPUT -s 192.0.2.2 -j DROP
        scripts/network.sh restore '{directory}'
        iptables -D INPUT -s 192.0.2.2 -j DROP; state | diff '{directory}/before' -",
        root = checkout("").display(),
        directory = directory.path().display(),
    );
    // In a separate network namespace, so that the host's network is not changed.
    let arguments = ["--net", "bash", "-c", &script];
    succeeded("the script", &run("unshare".as_ref(), arguments));
}
