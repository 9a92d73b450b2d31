//! Certificates of X.509 version 1, as Mosquitto's TLS guide produces them.

use std::process::{Command, Stdio};

use testkit::certificates::{Authority, Subject};
use testkit::cluster::READY_WITHIN;
use testkit::ports::Port;
use testkit::wait_until;

use super::import::started;
use crate::cli::commands::run;
use crate::harness::access::Files;

/// Writes old.pem with a key and its certificate. OpenSSL 3.2 and later need an option for version 1.
const CREATE: &str = "
openssl req -new -newkey rsa:2048 -nodes -keyout old.pem -subj /CN=old-device -out old.csr
openssl req -in old.csr -key old.pem -x509v1 -config /dev/null -out old.crt ||
    openssl x509 -req -in old.csr -signkey old.pem -out old.crt
cat old.crt >> old.pem";
const ADVICE: &str = "X.509 version 1 is not supported: sign the request again";

#[tokio::test]
async fn a_version_1_certificate_is_named_at_import_at_start_and_in_the_handshake() {
    let (files, port, admin) = (Files::new(), Port::reserve(), Port::reserve());
    let path = |name: &str| files.path(name).display().to_string();
    let mut shell = Command::new("sh");
    let created = shell
        .args(["-ec", CREATE])
        .current_dir(files.path(""))
        .output()
        .unwrap();
    assert!(created.status.success(), "{created:?}");
    let authority = Authority::new("test authority");
    let ca = authority.write(&files.path(""), "ca").display().to_string();
    let (old, address) = (path("old.pem"), port.address());
    files.write(
        "mosquitto.conf",
        &format!("listener {} 127.0.0.1\ncafile {ca}\ncertfile {old}\nkeyfile {old}\nrequire_certificate true\n", address.port()),
    );
    let ran = run(&[
        "import",
        "mosquitto",
        &path("mosquitto.conf"),
        "--to",
        &path(""),
    ])
    .await;
    assert!(
        ran.out.contains(&format!(
            "certfile {old}: the certificate cannot be used: {ADVICE}"
        )),
        "{}",
        ran.out
    );

    let toml = std::fs::read_to_string(files.path("holdfast.toml")).unwrap();
    let log = || std::fs::read_to_string(files.path("node.log")).unwrap_or_default();
    started(&files, &toml, &admin)
        .wait_exit(READY_WITHIN)
        .await
        .expect("it does not start");
    assert!(
        log().contains(&format!("\"CN=old-device\" cannot be used: {ADVICE}")),
        "{}",
        log()
    );

    let server = authority.issue_files(&files.path(""), "server", &Subject::new("server"));
    let toml = toml
        .replace(
            &format!("cert = {old:?}"),
            &format!("cert = \"{}\"", server.cert.display()),
        )
        .replace(
            &format!("key = {old:?}"),
            &format!("key = \"{}\"", server.key.display()),
        );
    let _node = started(&files, &toml, &admin);
    wait_until(
        "the client's certificate is named",
        READY_WITHIN,
        async || {
            let mut client = Command::new("openssl");
            client.args(["s_client", "-connect", &address.to_string(), "-cert", &old]);
            client.stdin(Stdio::null()).output().unwrap();
            log().lines().any(|line| {
                line.contains("connection refused")
                    && line.contains(ADVICE)
                    && line.contains("old-device")
            })
        },
    )
    .await;
}
