//! Sinks write each queued message to PostgreSQL once, and to a webhook at least once.

mod configuration;
mod postgres;
mod postgres_faults;
mod postgres_servers;
pub(crate) mod webhook;

use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::postgres::Postgres;
use testkit::{Cluster, ClusterOptions, let_pass, wait_until};

use crate::cli::commands::{ask, ask_json};
use crate::harness::scene::{options, publish_all, publisher};

const V5: ProtocolVersion = ProtocolVersion::V5;
const IN_TIME: Duration = Duration::from_secs(90);
/// Each check starts a process.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

fn with_sink(nodes: u16, sink: &str) -> ClusterOptions {
    ClusterOptions {
        nodes,
        limits: String::from(sink).leak(),
        ..options()
    }
}

async fn status(cluster: &Cluster) -> Value {
    ask_json(cluster.admin(cluster.running()[0]), &["sinks"]).await["sinks"][0].clone()
}

/// Waits until the status of the sink meets a condition, and returns it.
async fn wait_for_status(
    cluster: &Cluster,
    what: &str,
    condition: impl Fn(&Value) -> bool,
) -> Value {
    let mut last = Value::Null;
    wait_until(what, IN_TIME, async || {
        let_pass(CHECK_INTERVAL).await;
        last = status(cluster).await;
        cluster.history().note(last.to_string());
        condition(&last)
    })
    .await;
    last
}

async fn wait_until_written(cluster: &Cluster) -> Value {
    wait_for_status(cluster, "the sink has no backlog", |it| {
        it["backlog"] == 0 && it["state"] == "connected"
    })
    .await
}

async fn wait_for_error(cluster: &Cluster, text: &str) -> Value {
    wait_for_status(cluster, text, |it| {
        it["last_error"]
            .as_str()
            .is_some_and(|error| error.contains(text))
    })
    .await
}

async fn wait_for_alert(cluster: &Cluster, text: &str) {
    wait_until(&format!("an alert has {text:?}"), IN_TIME, async || {
        let_pass(CHECK_INTERVAL).await;
        let admin = cluster.admin(cluster.running()[0]);
        ask(admin, &["alerts"]).await.contains(text)
    })
    .await;
}

async fn wait_for_rows(database: &Postgres, table: &str, count: u64) {
    wait_until(&format!("{table} has {count} rows"), IN_TIME, async || {
        let_pass(CHECK_INTERVAL).await;
        database.count(table).await >= count
    })
    .await;
}

async fn publish(cluster: &Cluster, payloads: &[String]) {
    let mut source = publisher(cluster, 1, "source", V5).await;
    publish_all(&mut source, Qos::AtLeastOnce, "sensors/a", payloads).await;
    source.disconnect().await;
}

/// Returns the payloads in the order of their insertion.
async fn written(database: &Postgres) -> Vec<String> {
    database.query("SELECT convert_from(payload, 'UTF8') FROM mqtt_messages ORDER BY xmin::text::bigint, position").await
}
