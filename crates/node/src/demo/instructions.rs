//! The text that the demo prints. Every command in it can be copied and run as is.
//!
//! `scripts/try_demo.sh` matches "Ctrl-C stops", "kill -9 PID" and "Node 1 was killed".

use std::fmt::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use super::layout::{DemoNode, Layout};
use crate::cli::counted;

/// Returns the message printed before the nodes start.
pub(super) fn starting(layout: &Layout) -> String {
    let nodes = counted(layout.nodes.len(), "node");
    format!("Starting {nodes} in {} ...", layout.dir.display())
}

/// Returns the addresses of the nodes and the walkthrough, printed when all nodes are ready.
pub(super) fn ready(nodes: &[DemoNode], process_ids: &[Option<u32>], after: Duration) -> String {
    let mut text = format!("Ready after {:.1} s.\n\n", after.as_secs_f64());
    for (node, process_id) in nodes.iter().zip(process_ids) {
        let process_id = process_id.map_or_else(|| "exited".to_owned(), |id| id.to_string());
        // Writing to a String cannot fail.
        writeln!(
            text,
            "  node {}   MQTT {}   health http://{}/readyz?verbose   PID {process_id}   log {}",
            node.id,
            node.mqtt,
            node.admin,
            node.log_file.display(),
        )
        .ok();
    }
    if let Some(first) = nodes.first() {
        // Writing to a String cannot fail.
        writeln!(text, "\nDashboard: http://{}", first.admin).ok();
    }
    if let ([first, .., last], [Some(first_process), ..]) = (nodes, process_ids) {
        text.push_str(&walkthrough(first, last, *first_process));
    } else if let [only] = nodes {
        text.push_str(&single_node_walkthrough(only));
    }
    text.push_str("\nCtrl-C stops all nodes.");
    text
}

fn walkthrough(first: &DemoNode, last: &DemoNode, first_process: u32) -> String {
    let (subscribe_first, subscribe_last) = (subscribe(first), subscribe(last));
    let publish_hello = publish(last, "hello");
    let publish_later = publish(last, "while you were offline");
    let (first_id, last_id) = (first.id, last.id);
    format!(
        "\nTry it. Run each command in a separate terminal:\n\n\
         1. Subscribe through node {first_id}, with a persistent session:\n\n   {subscribe_first}\n\n\
         2. Publish through node {last_id}; the subscriber on node {first_id} receives the message:\n\n   {publish_hello}\n\n\
         3. Kill the node that your subscriber is connected to, to simulate a power failure:\n\n   kill -9 {first_process}\n\n   \
         mosquitto_sub loses its connection; stop it with Ctrl-C. Its session survives: the other nodes\n   \
         elect new leaders and continue to queue messages for it:\n\n   {publish_later}\n\n\
         4. Subscribe again through node {last_id}, with the same client ID. The session resumes, and the\n   \
         message published in the meantime arrives exactly once.\n\n   {subscribe_last}\n"
    )
}

fn single_node_walkthrough(node: &DemoNode) -> String {
    format!(
        "\nTry it. Run each command in a separate terminal:\n\n   {}\n\n   {}\n",
        subscribe(node),
        publish(node, "hello")
    )
}

fn subscribe(node: &DemoNode) -> String {
    format!(
        "mosquitto_sub -h {} -p {} -i demo-subscriber -c -q 2 -t 'demo/#' -v",
        node.mqtt.ip(),
        node.mqtt.port()
    )
}

fn publish(node: &DemoNode, message: &str) -> String {
    format!(
        "mosquitto_pub -h {} -p {} -i demo-publisher -q 2 -t demo/greeting -m '{message}'",
        node.mqtt.ip(),
        node.mqtt.port()
    )
}

/// Returns the message for a node that exited while the demo was running.
pub(super) fn exited(node: &DemoNode, status: ExitStatus) -> String {
    let how = match (status.signal(), status.code()) {
        (Some(9), _) => "was killed (signal 9)".to_owned(),
        (Some(signal), _) => format!("was terminated by signal {signal}"),
        (None, Some(code)) => format!("exited with code {code}"),
        (None, None) => "exited".to_owned(),
    };
    let program = std::env::current_exe()
        .map_or_else(|_| "holdfast".to_owned(), |path| path.display().to_string());
    format!(
        "Node {} {how}. Its clients can reconnect to any other node. To restart it, run in another terminal:\n\n   \
         {program} run --config {}\n",
        node.id,
        node.config_file.display(),
    )
}

/// Returns the message for a node that the user has restarted.
pub(super) fn restarted(node: &DemoNode) -> String {
    format!(
        "Node {} is ready again. Ctrl-C here does not stop it; stop it in the terminal where you started it.",
        node.id
    )
}
