//! Runs the commands of the manual exactly as they are printed.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;
use testkit::ports::Port;

use crate::tools::{binary, read};

/// Kills the broker that the commands started, even if the test fails.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = rustix::process::Pid::from_raw(self.0.id().cast_signed()) {
            // It may have exited already.
            rustix::process::kill_process_group(group, rustix::process::Signal::KILL).ok();
        }
        drop(self.0.wait());
    }
}

#[test]
fn an_encrypted_message_arrives_as_the_page_says() {
    let page = read("docs/operations/tls.md");
    let (_, rest) = page.split_once("```sh\n").expect("it has commands");
    let (commands, _) = rest.split_once("```").expect("they end");
    let port = Port::reserve();
    let commands = commands.replace("8883", &port.address().port().to_string());
    let directory = TempDir::new().expect("a temporary directory");
    let programs = directory.path().join("programs");
    std::fs::create_dir(&programs).expect("it is writable");
    std::os::unix::fs::symlink(binary(), programs.join("holdfast")).expect("it is writable");
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new("timeout");
    command.args([
        "60",
        "bash",
        "-ec",
        &format!(
            "{commands}\nopenssl verify -x509_strict -CAfile ca.pem server.pem\nkill %1; wait"
        ),
    ]);
    command.current_dir(directory.path()).process_group(0);
    command.env("PATH", format!("{}:{path}", programs.display()));
    command.env("HOLDFAST_ADMIN__BIND", "127.0.0.1:0");
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut group = Group(command.spawn().expect("bash runs"));
    let mut said = String::new();
    if let Some(mut stderr) = group.0.stderr.take() {
        std::io::Read::read_to_string(&mut stderr, &mut said).expect("it is text");
    }
    let status = group.0.wait().expect("it ended");
    assert!(status.success(), "{said}");
}
