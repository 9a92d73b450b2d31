//! Commands over every transport, and a node's log from startup to shutdown.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use testkit::certificates::{Authority, Subject};
use testkit::ports::Port;
use testkit::wait_until;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use crate::cli::commands::{holdfast, run};

const IN_TIME: Duration = Duration::from_secs(60);
const LISTENERS: [&str; 4] = ["mqtt", "mqtts", "ws", "wss"];

fn configuration(directory: &Path, admin: &Port, ports: &[Port]) -> String {
    let tls = format!(
        "cert = \"{0}/server.crt\"\nkey = \"{0}/server.key\"\n",
        directory.display()
    );
    let mut text = format!(
        "[node]\ndata_dir = \"{}/data\"\n[admin]\nbind = \"{}\"\n{tls}",
        directory.display(),
        admin.address()
    );
    for (kind, port) in LISTENERS.iter().zip(ports) {
        let bind = port.address();
        text += &format!("[[listener]]\nname = \"{kind}\"\nkind = \"{kind}\"\nbind = \"{bind}\"\n");
        if kind.ends_with('s') && *kind != "ws" {
            text += &tls;
        }
    }
    text
}

/// HTTPS on the admin port, and each kind of listener; certificates of an authority that only
/// `--ca-file` names. The log begins with what runs, ends with its end, and has no error between.
#[tokio::test]
async fn commands_reach_a_node_over_tls_and_websocket() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new("test authority");
    let ca = authority
        .write(directory.path(), "ca")
        .display()
        .to_string();
    authority.issue_files(directory.path(), "server", &Subject::new("server"));
    let (admin, ports) = (Port::reserve(), LISTENERS.map(|_| Port::reserve()));
    let file = directory.path().join("holdfast.toml");
    std::fs::write(&file, configuration(directory.path(), &admin, &ports)).unwrap();
    let mut node = holdfast(&["run", "--config", &file.display().to_string()])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    let url = format!("https://{}", admin.address());
    wait_until("the node is ready", IN_TIME, async || {
        let ready = ["healthcheck", "--url", &url, "--ca-file", &ca];
        run(&ready).await.code == 0
    })
    .await;
    let stranger = run(&["status", "--url", &url]).await;
    assert_eq!(stranger.code, 3, "{}", stranger.error);
    assert!(stranger.error.contains("--ca-file"), "{}", stranger.error);
    let plain = run(&["status", "--url", &url.replace("https", "http")]).await;
    assert_eq!(plain.code, 3, "{}", plain.error);

    for (kind, port) in LISTENERS.iter().zip(&ports) {
        let url = format!("{kind}://{}", port.address());
        let topic = format!("over/{kind}");
        let publish = [
            "publish", &topic, "-q", "2", "-r", "-m", kind, "--url", &url,
        ];
        let ran = run(&[&publish[..], &["--ca-file", &ca]].concat()).await;
        assert_eq!(ran.code, 0, "{url}: {}", ran.error);
        let subscribe = ["subscribe", &topic, "--count", "1", "--url", &url];
        let ran = run(&[&subscribe[..], &["--ca-file", &ca]].concat()).await;
        assert_eq!(ran.out, format!("{topic} {kind}\n"), "{}", ran.error);
    }

    let ask = async |arguments: &[&str]| {
        let ran = run(&[arguments, &["--url", &url, "--ca-file", &ca]].concat()).await;
        assert_eq!(ran.code, 0, "{arguments:?}: {}", ran.error);
        ran.out
    };
    assert_eq!(ask(&["log", "level"]).await, "info\n");
    assert_eq!(ask(&["log", "level", "debug"]).await, "debug\n");
    let reloaded = ask(&["config", "reload"]).await;
    assert_eq!(reloaded, "reloaded: no settings changed\n");
    ask(&["alerts"]).await;

    let pid = rustix::process::Pid::from_raw(node.id().unwrap().cast_signed()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    let mut log = String::new();
    let read = node.stderr.take().unwrap().read_to_string(&mut log).await;
    read.unwrap();
    let ended = timeout(IN_TIME, node.wait()).await.unwrap().unwrap();
    assert!(ended.success(), "{log}");
    let lines: Vec<&str> = log.lines().collect();
    let (first, last) = (lines[0], lines[lines.len() - 1]);
    assert!(
        first.contains("starting") && first.contains("holdfast.toml"),
        "{first}"
    );
    assert!(last.contains("stopped"), "{last}");
    assert!(!log.contains("ERROR"), "{log}");
}
