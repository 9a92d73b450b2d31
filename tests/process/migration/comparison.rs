//! Random scripts give each client the same packets on Mosquitto and on three nodes.
//!
//! The scripts avoid the intended differences, which docs/migrating-from-mosquitto.md lists.

mod play;
mod script;

use std::collections::BTreeSet;

use futures::StreamExt;
use testkit::{Cluster, Random, scale, skip};

use self::play::{Observed, Player};
use self::script::{Script, Step};
use crate::harness::mosquitto::Mosquitto;
use crate::harness::scene::options;

const SCRIPTS: u64 = 24;
const CONCURRENT_SCRIPTS: usize = 8;

/// Describes the first step of a script after which a client has received something else.
async fn compare(seed: u64, mosquitto: &Mosquitto, cluster: &Cluster) -> Option<String> {
    let script = Script::draw(seed);
    let mut reference = Player::start(&script, [mosquitto.port.address(); 3]).await;
    let mut holdfast = Player::start(&script, [1, 2, 3].map(|node| cluster.mqtt(node))).await;
    for (number, step) in script.steps.iter().enumerate() {
        let wanted = reference.play(step, None).await;
        let got = holdfast.play(step, Some(&wanted)).await;
        if wanted != got {
            return Some(difference(
                &script,
                &script.steps[..=number],
                [&wanted, &got],
            ));
        }
    }
    None
}

fn difference(script: &Script, steps: &[Step], [wanted, got]: [&[Observed]; 2]) -> String {
    let mut lines = vec![format!("script {}: {:?}", script.seed, script.clients)];
    lines.extend(steps.iter().map(|step| format!("  {step}")));
    for (client, (wanted, got)) in wanted.iter().zip(got).enumerate() {
        for key in BTreeSet::from_iter(wanted.keys().chain(got.keys())) {
            let (wanted, got) = (wanted.get(key), got.get(key));
            if wanted == got {
                continue;
            }
            lines.push(format!(
                "  => client {client}, {key:?}: Mosquitto {wanted:?}, Holdfast {got:?}"
            ));
        }
    }
    lines.join("\n") + "\n"
}

#[tokio::test]
async fn random_scripts_give_clients_what_mosquitto_does() {
    let name = "random_scripts_give_clients_what_mosquitto_does";
    let Some(mosquitto) = Mosquitto::start("set_tcp_nodelay true") else {
        return skip(name, "mosquitto is not installed");
    };
    let mut cluster = Cluster::start(name, options()).await;
    let first = Random::new(cluster.random().seed()).below(1_000_000_000);
    let scripts = futures::stream::iter(first..first + SCRIPTS * u64::from(scale()));
    let results = scripts.map(|seed| compare(seed, &mosquitto, &cluster));
    let results: Vec<_> = results.buffer_unordered(CONCURRENT_SCRIPTS).collect().await;
    let differences = String::from_iter(results.into_iter().flatten());
    assert!(
        differences.is_empty(),
        "clients received something else:\n{differences}"
    );
}
