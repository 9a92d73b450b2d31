//! A disk that is just fast enough for the election timeout (G11). The test runs alone, because the
//! writes of other tests would slow the real disk, and push every node past that limit.

use std::time::Duration;

use testkit::monitor::availability::Topology;
use testkit::monitor::{Monitor, Nodes};
use testkit::{Cluster, ClusterOptions, report, scale};

use crate::harness::operator::{balance_leaders, command};
use crate::harness::scene::sharded;

/// With the default timeouts, a node is impaired if its fsyncs take more than 125 ms.
#[tokio::test]
async fn a_majority_with_the_slowest_permitted_disk_survives_the_loss_of_a_leader() {
    let name = "a_majority_with_the_slowest_permitted_disk_survives_the_loss_of_a_leader";
    let options = ClusterOptions {
        shim: true,
        alone: true,
        cluster: r#"election_timeout = ["500ms", "1s"]"#.to_owned(),
        ..sharded()
    };
    let mut cluster = Cluster::start(name, options).await;
    let monitor = Monitor::start(&cluster, "probe").await;
    let (victim, slow) = (1, 3);
    for _ in 0..scale() {
        balance_leaders(&cluster).await;
        monitor.wait_healthy(slow).await;
        cluster.shim(slow).delay(Duration::from_millis(120));
        // The victim dies while the slow node is still recording this change of leader.
        let transfer = command(&cluster, 2, "leader transfer --shard 1 --to 1").await;
        assert_eq!(transfer.code, 0, "{}", transfer.error);

        let since = monitor.now();
        cluster.kill(victim);
        let mut topology = Topology::new(&cluster.ids());
        topology.failed.insert(victim);
        let exempt = Nodes::from([victim]);
        let serving = monitor.judge_fault(since, &topology, &exempt).await;
        let serving = serving.unwrap_or_else(|violation| panic!("{violation}"));
        let pause = monitor.longest_pause(since, &serving);
        report(&format!("the longest pause took {pause:.1?}"));

        cluster.shim(slow).delay(Duration::ZERO);
        cluster.restart(victim);
        cluster.wait_ready().await;
        monitor.follow(&cluster);
    }
    monitor.finish(&cluster, slow).await;
}
