//! Runs the code blocks of the manual's tutorials. The steps are in `tutorials/follow.py`.

use testkit::binary_under_test;
use testkit::ports::Port;
use tokio::process::Command;

use crate::{file, python_with};

/// Five for each of four machines.
const PORTS: usize = 20;

#[tokio::test]
async fn the_tutorials_work_as_written() {
    let python = python_with("paho.mqtt.client")
        .await
        .expect("HOLDFAST_PYTHON names a Python with paho-mqtt 2: see scripts/setup/python.sh");
    let ports = [(); PORTS].map(|()| Port::reserve());
    let mut command = Command::new(python);
    command
        .arg(file("tutorials/follow.py"))
        .arg(binary_under_test())
        .args(ports.iter().map(|port| port.address().port().to_string()));
    let output = command.output().await.expect("Python runs");
    assert!(
        output.status.success(),
        "{}\n{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}
