//! What `make package` makes, on clean machines; and what every build has, however it was started.

use std::process::Command;
use std::time::Instant;

use testkit::{report, skip};

use crate::engine::{Engine, at_once, docker_text};
use crate::tools::{binary, printed, read};

const NEEDS: &str =
    "needs a Docker engine, and the folder of scripts/package.sh in HOLDFAST_TEST_PACKAGES";

/// Containers of a bare Debian, on a network that leads nowhere else. They go with the value.
struct Machines {
    network: String,
    containers: Vec<String>,
    _engine: Engine,
}

impl Machines {
    async fn start(hosts: &[&str]) -> Option<Self> {
        let packages = std::env::var("HOLDFAST_TEST_PACKAGES").ok()?;
        let mut machines = Self {
            _engine: Engine::start().await?,
            network: format!("holdfast-packages-{}", std::process::id()),
            containers: Vec::new(),
        };
        docker_text(&["network", "create", "--internal", &machines.network]).await;
        for host in hosts {
            let network = &machines.network;
            let run = format!(
                "run --detach --init --network {network} --network-alias {host} --hostname {host} \
                 debian:bookworm-slim sleep 600"
            );
            let container = docker_text(&run.split(' ').collect::<Vec<_>>()).await;
            machines.containers.push(container.clone());
            docker_text(&["cp", &packages, &format!("{container}:/packages")]).await;
        }
        Some(machines)
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for container in &self.containers {
            at_once(&["rm", "--force", container]);
        }
        at_once(&["network", "rm", &self.network]);
    }
}

async fn shell(container: &str, script: &str) -> String {
    docker_text(&[
        "exec",
        "--workdir",
        "/packages",
        container,
        "bash",
        "-ec",
        script,
    ])
    .await
}

#[tokio::test]
async fn packages_are_installed_used_upgraded_and_removed() {
    let Some(machines) = Machines::start(&["alone"]).await else {
        return skip("packages_are_installed_used_upgraded_and_removed", NEEDS);
    };
    shell(&machines.containers[0], &read("tests/deploy/package.sh")).await;
}

/// Stands in for what a container lacks: systemd, a person who types a password, and a large disk.
const LIKE_A_HOST: &str = r#"
exec <<<"correct horse"
systemctl() {
    HOLDFAST_STORAGE__MIN_FREE_DISK=0 setpriv --reuid holdfast --regid holdfast --init-groups bash -ac \
        ". /etc/holdfast/holdfast.env; $(sed -n 's/^ExecStart=//p' /lib/systemd/system/holdfast.service)" &>/node.log &
}
"#;

#[tokio::test]
async fn a_secured_cluster_comes_up_as_the_page_says() {
    let name = "a_secured_cluster_comes_up_as_the_page_says";
    let Some(machines) = Machines::start(&["holdfast-1", "holdfast-2", "holdfast-3"]).await else {
        return skip(name, NEEDS);
    };
    let page = read("docs/operations/first-cluster.md");
    let blocks = page.split("```sh\n").skip(1);
    let blocks: Vec<_> = blocks
        .map(|rest| rest.split("```").next().unwrap())
        .collect();
    let [prepare, on_each, on_one] = blocks[..] else {
        panic!("the page has other steps: {blocks:?}");
    };
    let (began, folder) = (Instant::now(), tempfile::tempdir().unwrap());
    let mut bash = Command::new("bash");
    let prepared = bash
        .args(["-ec", prepare])
        .current_dir(&folder)
        .output()
        .unwrap();
    assert!(prepared.status.success(), "{}", printed(&prepared));
    for (id, container) in (1..).zip(&machines.containers) {
        let files = format!("{}/holdfast-{id}", folder.path().display());
        docker_text(&["cp", &files, &format!("{container}:/packages/")]).await;
        shell(container, &format!("{LIKE_A_HOST}{on_each}")).await;
    }
    let first = &machines.containers[0];
    let said = shell(first, &format!("{LIKE_A_HOST}{on_one}")).await;
    assert!(said.contains("cluster holdfast:"), "{said}");
    report(&format!("{name}: in {:.0?}", began.elapsed()));

    let tried = r#"
        export HOLDFAST_CA_FILE=/etc/holdfast/ca.pem; echo "correct horse" >/password
        publish() { holdfast publish --qos 1 -m hello --url mqtts://localhost:8883 "$@" >&2 && echo yes || echo no; }
        publish home/alice/door --user alice --password-file /password
        publish home/bob/door --user alice --password-file /password
        publish home/alice/door
        holdfast status --url https://localhost:8080 2>&1 | grep -o "status 401"
    "#;
    assert_eq!(
        shell(&machines.containers[2], tried).await,
        "yes\nno\nno\nstatus 401"
    );
}

#[test]
fn the_binary_has_its_settings_without_any_flags_of_cargo() {
    let mut version = Command::new(binary());
    version
        .arg("version")
        .env("MALLOC_CONF", "stats_print:true");
    let said = printed(&version.output().unwrap());
    for wanted in [
        "opt.narenas: 4",
        "opt.dirty_decay_ms: 5000",
        "opt.background_thread: true",
        "rustc 1.",
    ] {
        assert!(said.contains(wanted), "no {wanted}: {said}");
    }
    if cfg!(target_arch = "x86_64") && std::env::var_os("ROCKSDB_LIB_DIR").is_none() {
        // `crc32` of 64 bits, whichever registers it names.
        let is_crc32 = |code: &[u8]| matches!(code, [0xF2, 0x48..=0x4F, 0x0F, 0x38, 0xF1]);
        assert!(std::fs::read(binary()).unwrap().windows(5).any(is_crc32));
    }
}
