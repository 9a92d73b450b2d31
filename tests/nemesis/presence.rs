//! A subscriber that folds the presence events must end with exactly the connected clients.

use std::collections::BTreeMap;

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::cluster::READY_WITHIN;
use testkit::{Client, Cluster, ConnectOptions, History, Receiver, wait_until};

/// The section that enables the events; none for a release that would reject it.
pub(crate) fn configuration() -> &'static str {
    let mut command = std::process::Command::new(testkit::binary_under_test());
    let help = command.args(["refusals", "--help"]).output().unwrap();
    if help.status.success() {
        "[sys_topics]\npresence = true"
    } else {
        ""
    }
}

/// The subscriber of one round.
pub(crate) struct Observer(Receiver);

impl Observer {
    pub(crate) async fn start(cluster: &Cluster, round: u32) -> Option<Self> {
        if configuration().is_empty() {
            return None;
        }
        let options = ConnectOptions::persistent(format!("observer-r{round}"), ProtocolVersion::V5);
        let filters = [("$SYS/clients/+/+", Qos::ExactlyOnce)];
        let (addresses, history) = (cluster.mqtt_from(1), History::new());
        Some(Self(
            Receiver::start(options, addresses, &filters, &history).await,
        ))
    }

    /// Checks the events against the admin API, after the random clients have stopped.
    pub(crate) async fn judge(&self, cluster: &Cluster) {
        let options = ConnectOptions::transient("last", ProtocolVersion::V5);
        let _last = Client::connect_any(&cluster.mqtt_from(1), &options, cluster.history()).await;
        let node = cluster.running()[0];
        wait_until(
            "the events match the connected clients",
            READY_WITHIN,
            async || {
                let listed = cluster
                    .get(node, "/api/v1/clients?filter=connected=true")
                    .await;
                let listed: Value = serde_json::from_str(&listed.unwrap().1).unwrap();
                let listed = listed["clients"].as_array().unwrap().iter();
                let listed = listed.map(|client| client["client_id"].as_str().unwrap());
                // Other clients of the test may have been connected since before the subscription.
                let epochs = self.fold();
                let listed = listed.filter(|id| epochs.contains_key(*id));
                let folded = epochs.iter().filter(|(_, epoch)| epoch.is_some());
                epochs.get("last").is_some_and(Option::is_some)
                    && listed.eq(folded.map(|(id, _)| id))
            },
        )
        .await;
    }

    /// Ends the session, so that it queues nothing in later rounds.
    pub(crate) async fn finish(self, cluster: &Cluster) {
        let options = ConnectOptions::transient(self.0.name(), ProtocolVersion::V5);
        drop(self.0.stop());
        let client = Client::connect_any(&cluster.mqtt_from(1), &options, cluster.history()).await;
        client.disconnect().await;
    }

    /// Returns the epoch of each client's open connection. Each client must alternately connect and disconnect.
    fn fold(&self) -> BTreeMap<String, Option<u64>> {
        let mut epochs: BTreeMap<String, Option<u64>> = BTreeMap::new();
        for message in self.0.log().messages {
            let event: Value = serde_json::from_str(&message.payload).unwrap();
            let (id, epoch) = (
                event["client_id"].as_str().unwrap(),
                event["epoch"].as_u64(),
            );
            let (before, after) = if event["event"] == "connected" {
                (None, epoch)
            } else {
                (epoch, None)
            };
            // A client may have connected before the subscription.
            let known = epochs.insert(id.to_owned(), after).unwrap_or(before);
            assert_eq!(known, before, "{event}");
        }
        epochs
    }
}
