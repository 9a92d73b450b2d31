//! Two clusters, bridged both ways at QoS 2, while nodes are killed and the link is cut. With
//! `HOLDFAST_TEST_SCALE=40`, the faults last ten minutes.

use std::time::{Duration, Instant};

use codec::{ProtocolVersion, Qos};
use testkit::proxy::{Link, Proxy};
use testkit::{
    Cluster, ClusterOptions, ConnectOptions, Random, Receiver, Sender, SenderOptions, let_pass,
    oracle, scale, wait_until,
};

use super::bridge_outages::{wait_routed, wait_state};
use super::bridge_remotes::client;
use super::bridge_retained::retained;
use super::bridges::IN_TIME;
use crate::harness::exchange::Sent;
use crate::harness::scene::sharded;

const FAULTS_FOR: Duration = Duration::from_secs(15);
const STATES: [&str; 3] = ["state/0", "state/1", "state/2"];

/// Starts a publisher on one cluster, and a subscriber to its messages on the other.
async fn stream(name: &str, from: &Cluster, to: &Cluster) -> (Sender, Receiver) {
    let persistent = |id: &str| ConnectOptions::persistent(id, ProtocolVersion::V5);
    let topic = format!("stream/{name}");
    let filters = [(topic.as_str(), Qos::ExactlyOnce)];
    let receiver = Receiver::start(
        persistent("receiver"),
        to.mqtt_from(1),
        &filters,
        to.history(),
    )
    .await;
    let options = SenderOptions {
        connect: persistent(name),
        addresses: from.mqtt_from(2),
        topic,
        qos: Qos::ExactlyOnce,
        in_flight_max: 10,
        interval: Duration::from_millis(20),
        count: None,
    };
    (Sender::start(options, from.history()).await, receiver)
}

async fn run(name: &'static str, keys: &str) {
    let mut random = Random::from_environment();
    let (hub, link) = (Cluster::start(name, sharded()).await, Link::default());
    let proxies = [1, 2, 3].map(|node| Proxy::start(hub.mqtt(node), &link));
    let [url, fallback_urls @ ..] = proxies
        .each_ref()
        .map(|it| format!("mqtt://{}", it.address()));
    let auth = format!(
        "anonymous = true\n[[bridge]]\nname = \"m\"\nurl = {url:?}\nfallback_urls = {fallback_urls:?}\ntopics = [\"stream/# both 2\", \"state/# both 2\"]\n{keys}\n"
    );
    let site = Cluster::start(name, ClusterOptions { auth, ..sharded() }).await;
    wait_routed(&hub, "state/0", true).await;
    wait_state(&site, "connected").await;
    let streams = [
        stream("up", &site, &hub).await,
        stream("down", &hub, &site).await,
    ];
    let mut clusters = [hub, site];
    let (start, mut round) = (Instant::now(), 0);
    while start.elapsed() < FAULTS_FOR * scale() {
        round += 1;
        let is_cut = random.below(3) == 0;
        if is_cut {
            link.refuse(true);
            link.cut();
        }
        for (side, cluster) in clusters.iter().enumerate() {
            let mut client = client(cluster.mqtt(1), &format!("state-{round}")).await;
            let update = Sent::new(
                random.choose::<&str>(&STATES),
                format!("{side}/{round}"),
                Qos::ExactlyOnce,
            );
            update.retained().publish(&mut client, 1).await;
        }
        if !is_cut {
            let cluster = &mut clusters[usize::from(random.below(2) == 0)];
            let node = *random.choose(&cluster.ids());
            cluster.kill(node);
            cluster.restart(node);
            cluster.wait_ready().await;
        }
        link.refuse(false);
        let_pass(Duration::from_millis(random.below(3_000))).await;
    }
    let seed = random.seed();
    for (sender, receiver) in streams {
        let way = sender.name().to_owned();
        let sent = sender.finish().await.begun;
        receiver
            .wait_for(&format!("{way}/{}", sent - 1), 2 * IN_TIME)
            .await;
        if let Err(problem) = oracle::exactly_once(&receiver.sequence(&way), sent) {
            panic!("seed {seed}, {way}: {problem}");
        }
    }
    for topic in STATES {
        wait_until(
            &format!("{topic} agrees, seed {seed}"),
            IN_TIME,
            async || retained(&clusters[0], topic).await == retained(&clusters[1], topic).await,
        )
        .await;
    }
}

#[tokio::test]
async fn bridged_clusters_lose_and_repeat_nothing_over_two_connections() {
    run(
        "bridged_clusters_lose_and_repeat_nothing_over_two_connections",
        "",
    )
    .await;
}

#[tokio::test]
async fn bridged_clusters_lose_and_repeat_nothing_over_one_connection() {
    let name = "bridged_clusters_lose_and_repeat_nothing_over_one_connection";
    run(name, "exact_client_id = \"holdfast-m\"").await;
}
