//! Comparison of the replicas' data.

use codec::{ProtocolVersion, Qos};
use testkit::{Cluster, wait_until};

use crate::cli::commands::{ask, ask_json, run};
use crate::damage::damage;
use crate::harness::exchange::Sent;
use crate::harness::scene::{publisher, sharded};

const IN_TIME: std::time::Duration = std::time::Duration::from_secs(60);

#[tokio::test]
async fn a_copy_that_differs_is_found_and_named() {
    let name = "a_copy_that_differs_is_found_and_named";
    let mut cluster = Cluster::start(name, sharded()).await;
    let mut source = publisher(&cluster, 1, "source", ProtocolVersion::V5).await;
    for (topic, id) in ["a", "b", "c", "d", "e"].into_iter().zip(1..) {
        let sent = Sent::new(topic, format!("{topic} is right"), Qos::AtLeastOnce);
        sent.retained().publish(&mut source, id).await;
    }
    let compared = ask_json(cluster.admin(2), &["compare"]).await;
    let copies = compared["copies"].as_array().unwrap();
    assert_eq!(copies.len(), 12);
    assert!(
        copies.iter().all(|copy| copy["result"] == "same"),
        "{compared}"
    );

    cluster.terminate_and_wait(3).await;
    damage(cluster.data_dir(3));
    cluster.restart(3);
    cluster.wait_ready().await;
    let url = format!("http://{}", cluster.admin(1));
    let compared = run(&["compare", "--url", &url]).await;
    assert_eq!(compared.code, 1, "{}", compared.out);
    assert_eq!(
        compared.out.matches("different").count(),
        1,
        "{}",
        compared.out
    );
    let alerts = ask(cluster.admin(2), &["alerts"]).await;
    assert!(
        alerts.contains("on node 3 differs from the majority"),
        "{alerts}"
    );
    wait_until("it is counted", IN_TIME, async || {
        let mut found = false;
        for node in cluster.ids() {
            let samples = cluster.metrics(node).await;
            found |= samples.iter().any(|sample| {
                sample.name == "holdfast_replica_checks_total"
                    && sample
                        .labels
                        .get("result")
                        .is_some_and(|result| result == "different")
            });
        }
        found
    })
    .await;
}
