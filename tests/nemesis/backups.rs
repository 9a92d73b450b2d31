//! Backups taken during faults, and checks of the clusters restored from them.
//!
//! A publisher in each shard sends numbered QoS 2 messages to an offline session. In a restored
//! cluster, that session must have every message acknowledged before the backup started, once and
//! in order.

use std::path::PathBuf;
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use tempfile::TempDir;
use testkit::{
    Client, Cluster, ClusterOptions, ConnectOptions, Receiver, Sender, SenderOptions,
    client_id_in_shard, let_pass, oracle, report, wait_until,
};
use tokio::process::Command;

const BACKUP_EVERY: Duration = Duration::from_secs(2);
const PUBLISH_EVERY: Duration = Duration::from_millis(200);
/// Of each publisher: together they stay below the limit of a queue, however long the run is.
const MESSAGES_MAX: u64 = 20_000;
const DELIVERED_WITHIN: Duration = Duration::from_secs(90);
/// Nodes of the restored clusters.
const SIZES: [u16; 3] = [1, 3, 5];

/// The publishers, and the backups so far.
pub(crate) struct Backups {
    directory: TempDir,
    urls: Vec<String>,
    publishers: Vec<Sender>,
    taken: Vec<Backup>,
}

struct Backup {
    file: PathBuf,
    /// For each publisher, how many messages had their PUBREC before the command began.
    promised: Vec<(String, usize)>,
}

fn sleeper() -> ConnectOptions {
    ConnectOptions {
        session_expiry_interval_s: u32::MAX,
        ..ConnectOptions::persistent("sleeper", ProtocolVersion::V5)
    }
}

impl Backups {
    /// Subscribes the session that stays away, and starts the publishers.
    pub(crate) async fn begin(cluster: &Cluster) -> Self {
        let addresses = cluster.mqtt_from(1);
        let mut client = Client::connect_any(&addresses, &sleeper(), cluster.history()).await;
        client.subscribe("saved", Qos::ExactlyOnce).await;
        client.disconnect().await;
        let mut publishers = Vec::new();
        for shard in 0..cluster.shards() {
            let id = client_id_in_shard("saved", shard, cluster.shards());
            let options = SenderOptions {
                connect: ConnectOptions::persistent(id, ProtocolVersion::V5),
                addresses: cluster.mqtt_from(1 + shard % 3),
                topic: "saved".to_owned(),
                qos: Qos::ExactlyOnce,
                // Lets the publisher repeat a message that a full disk rejects, in order.
                in_flight_max: 1,
                interval: PUBLISH_EVERY,
                count: Some(MESSAGES_MAX),
            };
            publishers.push(Sender::start(options, cluster.history()).await);
        }
        let url = |node| format!("http://{}", cluster.admin(node));
        Self {
            directory: TempDir::new().unwrap(),
            urls: cluster.ids().into_iter().map(url).collect(),
            publishers,
            taken: Vec::new(),
        }
    }

    /// Asks the nodes in turn for ever, whatever is being done to them.
    pub(crate) async fn keep_taking(&mut self) {
        for (number, url) in self.urls.iter().cycle().enumerate() {
            let_pass(BACKUP_EVERY).await;
            let promised = |by: &Sender| (by.name().to_owned(), by.log().received.len());
            let promised = self.publishers.iter().map(promised).collect();
            let file = self.directory.path().join(format!("{number}.tar.zst"));
            let mut command = Command::new(testkit::binary_under_test());
            command.args(["backup", "create", "--url", url]).arg(&file);
            let output = command.kill_on_drop(true).output().await.unwrap();
            assert_eq!(file.exists(), output.status.success(), "{output:?}");
            if output.status.success() {
                self.taken.push(Backup { file, promised });
            }
        }
    }

    /// Ends the cluster, and restores the last backup of each third of the run.
    pub(crate) async fn judge(self, name: &'static str, cluster: Cluster) {
        for publisher in self.publishers {
            assert_eq!(publisher.log().violations, [""; 0]);
        }
        let count = self.taken.len();
        assert!(count >= SIZES.len(), "only {count} backups were taken");
        drop(cluster);
        for (third, nodes) in (1..).zip(SIZES) {
            let number = count * third / SIZES.len();
            let messages = self.taken[number - 1].restore(name, nodes).await;
            report(&format!(
                "backup {number} of {count}, restored into {nodes} nodes: {messages} messages, each once"
            ));
        }
    }
}

impl Backup {
    /// Returns how many messages were there.
    async fn restore(&self, name: &'static str, nodes: u16) -> usize {
        let options = ClusterOptions {
            nodes,
            ..ClusterOptions::sharded()
        };
        let cluster = Cluster::restored(name, options, &self.file).await;
        let addresses = cluster.mqtt_from(nodes);
        let receiver = Receiver::start(sleeper(), addresses, &[], cluster.history()).await;
        let mut messages = 0;
        for (publisher, promised) in &self.promised {
            let what = format!("{promised} messages of {publisher} arrive");
            wait_until(&what, DELIVERED_WITHIN, async || {
                receiver.sequence(publisher).len() >= *promised
            })
            .await;
            let seen = receiver.sequence(publisher);
            let count = u64::try_from(seen.len()).unwrap();
            assert_eq!(oracle::exactly_once(&seen, count), Ok(()), "{publisher}");
            messages += seen.len();
        }
        assert!(messages > 0, "the backup proves nothing");
        messages
    }
}
