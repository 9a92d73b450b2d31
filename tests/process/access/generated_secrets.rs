//! Generated secrets: the commands and requests that create them, and logins with them.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::Stdio;

use codec::{ProtocolVersion, ReasonCode};
use serde_json::{Value, json};
use testkit::Cluster;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use super::shared_logins::checks;
use crate::cli::commands::{ask, ask_json, holdfast, run};
use crate::harness::access::{
    Files, add_users, call, change, cluster, connected, expect_ended, refused, transient,
};
use crate::harness::scene::options;

const V5: ProtocolVersion = ProtocolVersion::V5;

async fn single_node(name: &'static str) -> Cluster {
    cluster(name, 1, "anonymous = false\n".to_owned()).await
}

fn secrets_by_name(output: &str) -> BTreeMap<&str, &str> {
    let lines = output.lines();
    lines.map(|line| line.split_once('\t').unwrap()).collect()
}

#[tokio::test]
async fn a_generated_secret_needs_no_slow_hash_and_guesses_are_throttled() {
    let name = "a_generated_secret_needs_no_slow_hash_and_guesses_are_throttled";
    let cluster = single_node(name).await;
    let admin = cluster.admin(1);
    let first = ask(admin, &["users", "add", "meter", "--generate"]).await;
    let login = |secret: &str| transient("c", V5, ("meter", secret));
    let mut client = connected(&cluster, 1, &login(first.trim_end())).await;
    let second = ask_json(admin, &["users", "password", "meter", "--generate"]).await;
    expect_ended(&mut client, V5, ReasonCode::NotAuthorized).await;
    let second = second["secret"].as_str().unwrap();
    connected(&cluster, 1, &login(second)).await;
    assert_eq!(checks(&cluster, 1, "secret").await, 2.0);
    assert_eq!(checks(&cluster, 1, "hash").await, 0.0);

    let old = refused(&cluster, 1, &login(first.trim_end())).await;
    assert_eq!(old, Some(ReasonCode::BadUserNameOrPassword));
    assert_eq!(checks(&cluster, 1, "hash").await, 1.0, "a failure is slow");
    let mut is_throttled = false;
    for guess in 0..30 {
        let code = refused(&cluster, 1, &login(&format!("hf_{guess:032}"))).await;
        is_throttled |= code == Some(ReasonCode::ConnectionRateExceeded);
    }
    assert!(is_throttled);
    let log = std::fs::read_to_string(cluster.log_file(1)).unwrap();
    assert!(!log.contains(second) && !log.contains("$hf-secret$"));
}

#[tokio::test]
async fn a_bulk_command_that_fails_halfway_has_printed_every_stored_secret() {
    let name = "a_bulk_command_that_fails_halfway_has_printed_every_stored_secret";
    let cluster = single_node(name).await;
    let admin = cluster.admin(1);
    let (files, url) = (Files::new(), format!("http://{admin}"));
    let names: Vec<String> = (0..3_010).map(|number| format!("d{number}")).collect();
    files.write("names", &names.join("\n"));
    let path = files.path("names");
    let add = ["users", "add", "--generate", "--url", &url, "--from"];
    let from_file = [&add[..], &[path.to_str().unwrap()]].concat();

    let mut command = holdfast(&from_file);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // The first batch exceeds the pipe's buffer, so the command waits until the rest is read.
    let first = child.stdout.as_mut().unwrap().read_u8().await.unwrap();
    add_users(admin, ["d3005"]).await;
    let mut failed = child.wait_with_output().await.unwrap();
    failed.stdout.insert(0, first);
    let printed = String::from_utf8(failed.stdout).unwrap();
    let error = String::from_utf8(failed.stderr).unwrap();
    assert_eq!(failed.status.code(), Some(1), "{error}");
    for expected in ["first 3000 of 3010", "did not store the last 10"] {
        assert!(error.contains(expected), "{error}");
    }
    let secrets = secrets_by_name(&printed);
    for user in ["d0", "d2999"] {
        connected(&cluster, 1, &transient(user, V5, (user, secrets[user]))).await;
    }

    let repeated = run(&from_file).await;
    assert_eq!((repeated.code, repeated.out.as_str()), (1, ""));
    assert!(
        repeated.error.contains("already exists"),
        "{}",
        repeated.error
    );

    let mut replace = holdfast(&[&add[..], &["-", "--replace"]].concat());
    let output = replace.stdin(File::open(&path).unwrap()).output().await;
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    let output = String::from_utf8(output.stdout).unwrap();
    let secrets = secrets_by_name(&output);
    assert_eq!(secrets.len(), names.len());
    for user in ["d0", "d3005"] {
        connected(&cluster, 1, &transient(user, V5, (user, secrets[user]))).await;
    }
}

#[tokio::test]
async fn a_secret_that_cannot_be_printed_is_not_stored() {
    let cluster = single_node("a_secret_that_cannot_be_printed_is_not_stored").await;
    let url = format!("http://{}", cluster.admin(1));
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut add = holdfast(&["users", "add", "meter", "--generate", "--url", &url]);
    let status = add.stdout(writer).stderr(Stdio::null()).status().await;
    assert!(!status.unwrap().success());
    for redirection in [">&-", ">/dev/null"] {
        for command in ["add", "password"] {
            let mut shell = Command::new("sh");
            shell.args(["-c", &format!("exec \"$0\" \"$@\" {redirection}")]);
            shell.arg(options().binary);
            shell.args(["users", command, "meter", "--generate", "--url", &url]);
            let output = shell.output().await.unwrap();
            let error = String::from_utf8(output.stderr).unwrap();
            assert_eq!(output.status.code(), Some(1), "{error}");
            assert!(error.contains("the secret would be lost"), "{error}");
        }
    }
    let listed = ask_json(cluster.admin(1), &["users", "list"]).await;
    assert_eq!(listed["users"], json!([]));
}

#[tokio::test]
async fn the_api_generates_secrets_but_never_for_a_chosen_password() {
    let cluster = single_node("the_api_generates_secrets_but_never_for_a_chosen_password").await;
    let admin = cluster.admin(1);
    let log_in = async |user: &str, secret: &Value| {
        let options = transient(user, V5, (user, secret.as_str().unwrap()));
        connected(&cluster, 1, &options).await;
    };
    let users = json!({ "users": [{ "name": "a", "generate": true }] });
    let added = change(admin, ("POST", "/users"), &users).await;
    log_in("a", &added["secrets"]["a"]).await;
    let changed = change(admin, ("PUT", "/users/a"), &json!({ "generate": true })).await;
    log_in("a", &changed["secret"]).await;
    assert_eq!(checks(&cluster, 1, "hash").await, 0.0);

    let both = json!({ "generate": true, "password": "chosen" });
    assert_eq!(call(admin, ("PUT", "/users/a"), &both).await.0, 400);
    // A supplied password gets the slow hash, even if it looks like a secret.
    let chosen = json!({ "password": changed["secret"] });
    let response = change(admin, ("PUT", "/users/a"), &chosen).await;
    assert_eq!(response["secret"], Value::Null);
    log_in("a", &changed["secret"]).await;
    assert_eq!(checks(&cluster, 1, "hash").await, 1.0);
}
