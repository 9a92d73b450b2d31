//! A backlog drains into PostgreSQL, beside a consumer of the same messages.

use std::time::{Duration, Instant};

use testkit::postgres::Postgres;
use tokio::time::sleep;

use super::Trial;
use super::client::{Client, WINDOW, for_each, transient};
use super::cluster::{Cluster, MB};
use super::outcome::{Measured, Target, Unit};
use super::stream::{create_session, resume_session};
use super::zones::{consume, messages};
use crate::error::LoadError;

const PUBLISHERS: u32 = 10;
const FILTER: &str = "zones/+";
/// Each check starts a process.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The row `sink-drain`.
pub(super) async fn drain(trial: &Trial<'_>, measured: &mut Measured) -> Result<(), LoadError> {
    let mut database = Postgres::with_database().await;
    database.crash().await;
    let cluster = Cluster::start(trial, &database.sink(database.address(), FILTER))?;
    let (endpoints, each) = (
        cluster.endpoints(),
        trial.scaled(1_000_000).div_ceil(PUBLISHERS),
    );
    let total = each * PUBLISHERS;
    create_session(&endpoints, "consumer", 0, &[FILTER]).await?;
    for_each(PUBLISHERS, PUBLISHERS, async |number| {
        let connect = transient(&format!("publisher-{number}"))?;
        let mut client = Client::connect(&endpoints, number, &connect).await?;
        client
            .publish(WINDOW, messages(number)?.take(each as usize))
            .await
            .result
    })
    .await?;

    let before = cluster.settled().await?;
    cluster.reset_peak()?;
    database.start().await;
    // The sink connects when its retry is due.
    while database.count("mqtt_messages_checkpoints").await == 0 {
        sleep(CHECK_INTERVAL).await;
    }
    let started = Instant::now();
    let complete = format!("mqtt_messages_checkpoints WHERE position = {total}");
    while database.count(&complete).await == 0 {
        sleep(CHECK_INTERVAL).await;
    }
    let rate = f64::from(total) / started.elapsed().as_secs_f64();
    measured.report("Rate of the sink", rate, Unit::PerSecond);
    let growth = cluster.peak()?.since(&before).largest() / MB;
    measured.record(
        "Peak memory growth",
        growth,
        Unit::Megabytes,
        Target::Must(64.0 * 1.048_576),
    );
    let rows = database
        .query("SELECT count(*), count(DISTINCT position) FROM mqtt_messages")
        .await;
    if rows != [format!("{total}|{total}")] {
        return Err(LoadError::Protocol(format!(
            "expected {total} rows, found {rows:?}"
        )));
    }
    drop(database);

    let mut consumer = resume_session(&endpoints, "consumer", 0).await?;
    let plain = consume(&mut consumer, PUBLISHERS, each).await?;
    measured.record(
        "Rate, relative to a consumer",
        rate / plain,
        Unit::Ratio,
        Target::AtLeast(0.5),
    );
    Ok(())
}
