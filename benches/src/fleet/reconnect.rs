//! Rows 7 and 8: all devices of a failed node, or of a restarted cluster, reconnect concurrently.
//!
//! `limits.connect_rate` has its default, because it is part of what these rows measure.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use codec::{Connect, Publish, RetainHandling, Will};
use futures::future::try_join_all;
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep_until};

use super::Trial;
use super::bystander::Bystanders;
use super::client::{
    Client, SETUP_CLIENTS, WINDOW, for_each, message, parse, persistent, topic_number, transient,
};
use super::cluster::{Cluster, MB};
use super::outcome::{Measured, Target, Unit};
use super::stream::{Stream, create_session, resume_session};
use super::users::Users;
use crate::error::LoadError;

/// Concurrent logins during setup, few enough that none waits long for a password check.
const SETUP_LOGINS: u32 = 8;
const LOGINS_MAX_S: f64 = 5.0;
/// The time until release f5c8e6f has all devices of row 8 back, and a tenth of its rejections.
const DEVICES_MAX_S: f64 = 7.3;
const FAILED_ATTEMPTS_MAX: f64 = 2_871.0;
/// By then, the cluster has declared a killed node down (`cluster.node_down_after`).
const NODE_DOWN_DELAY: Duration = Duration::from_secs(7);
const ONLINE: Bytes = Bytes::from_static(b"online");
const OFFLINE: Bytes = Bytes::from_static(b"offline");
const STATUSES: &str = "status/+";
const WATCHER: &str = "watcher";

/// A device that has reconnected.
#[derive(Debug)]
struct Device {
    number: u32,
    client: Client,
    connected: Instant,
}

/// The node that will fail, which is the leader, and the other nodes.
#[derive(Debug)]
struct Failure {
    node: usize,
    endpoint: Vec<SocketAddr>,
    survivors: Vec<SocketAddr>,
}

/// Row 7.
pub(super) async fn passwords(trial: &Trial<'_>, measured: &mut Measured) -> Result<(), LoadError> {
    let Some(count) = trial.connections(2_000, measured) else {
        return Ok(());
    };
    let mut cluster = Cluster::start(trial, "")?;
    let users = Users::with_passwords(trial, &cluster, count)?;
    let failure = Failure::plan(&cluster)?;
    let clients = for_each(count, SETUP_LOGINS, async |number| {
        Client::connect(&failure.endpoint, 0, &users.connect(number)?).await
    })
    .await?;

    cluster.kill(failure.node)?;
    let killed = Instant::now();
    drop(clients);
    let devices = for_each(count, count, async |number| {
        Device::resume(&failure.survivors, number, &users.connect(number)?).await
    })
    .await?;
    record(
        &devices,
        killed,
        Target::Must(LOGINS_MAX_S),
        Target::None,
        measured,
    );
    users.verify_rejection(&failure.survivors).await
}

/// Row 7b. No node has verified a secret since its start.
pub(super) async fn secrets(trial: &Trial<'_>, measured: &mut Measured) -> Result<(), LoadError> {
    if !Users::can_generate(trial)? {
        measured.skipped = Some("the binary has no `users add --generate`".to_owned());
        return Ok(());
    }
    let Some(count) = trial.connections(15_000, measured) else {
        return Ok(());
    };
    let mut cluster = Cluster::start(trial, "")?;
    let endpoints = cluster.endpoints();
    let users = Users::with_generated_secrets(trial, &cluster, count)?;
    let clients = for_each(count, SETUP_CLIENTS, async |number| {
        Client::connect(&endpoints, number, &users.connect(number)?).await
    })
    .await?;

    measured.report(
        "Restart until all nodes are ready",
        cluster.restart_all()?,
        Unit::Seconds,
    );
    let ready = Instant::now();
    drop(clients);
    let devices = for_each(count, count, async |number| {
        Device::resume(&endpoints, number, &users.connect(number)?).await
    })
    .await?;
    record(
        &devices,
        ready,
        Target::Aim(LOGINS_MAX_S),
        Target::None,
        measured,
    );
    users.verify_rejection(&endpoints).await
}

/// Row 8.
pub(super) async fn devices(trial: &Trial<'_>, measured: &mut Measured) -> Result<(), LoadError> {
    let Some(count) = trial.connections(15_000, measured) else {
        return Ok(());
    };
    let mut cluster = Cluster::start(trial, "")?;
    let failure = Failure::plan(&cluster)?;
    let survivors = &failure.survivors;
    let before = cluster.settled().await?;
    let clients = for_each(count, SETUP_CLIENTS, async |number| {
        let mut client = Client::connect(&failure.endpoint, 0, &with_will(number)?).await?;
        let filters = [&format!("command/{number}"), "fleet/0"];
        client.subscribe(&filters, RetainHandling::Send).await?;
        client
            .publish(1, once(status(number, ONLINE)?))
            .await
            .result?;
        Ok(client)
    })
    .await?;
    let after = cluster.settled().await?;
    let growth = after.since(&before);
    let own = growth.largest() / f64::from(count);
    let others = growth.without(failure.node).largest() / f64::from(count);
    measured.report("Memory per connected device, on its node", own, Unit::Bytes);
    measured.report(
        "Memory per connected device, on other nodes",
        others,
        Unit::Bytes,
    );
    measured.report("Settled memory", after.largest() / MB, Unit::Megabytes);
    create_session(survivors, WATCHER, 0, &[STATUSES]).await?;

    let bystanders = Bystanders::start(survivors).await?;
    cluster.kill(failure.node)?;
    let killed = Instant::now();
    drop(clients);
    let mut devices = for_each(count, count, async |number| {
        let mut device = Device::resume(survivors, number, &with_will(number)?).await?;
        device
            .client
            .publish(1, once(status(number, ONLINE)?))
            .await
            .result?;
        Ok(device)
    })
    .await?;
    let online_s = killed.elapsed().as_secs_f64();
    let attempts = Target::Must(FAILED_ATTEMPTS_MAX);
    record(
        &devices,
        killed,
        Target::Must(DEVICES_MAX_S),
        attempts,
        measured,
    );
    measured.report(
        "Time until every status is acknowledged",
        online_s,
        Unit::Seconds,
    );
    // Declaring the node down must not publish a will again.
    sleep_until(killed + NODE_DOWN_DELAY).await;
    let closed = bystanders.finish(Target::None, measured).await?;
    measured.report("Closed bystanders", closed.into(), Unit::Count);

    measured.verify(verify_wills(survivors, count).await);
    measured.verify(verify_retained(survivors, count).await);
    verify_subscriptions(survivors, &mut devices).await
}

impl Device {
    async fn resume(
        endpoints: &[SocketAddr],
        number: u32,
        connect: &Connect,
    ) -> Result<Self, LoadError> {
        let client = Client::resume(endpoints, number, connect).await?;
        Ok(Self {
            number,
            client,
            connected: Instant::now(),
        })
    }
}

impl Failure {
    fn plan(cluster: &Cluster) -> Result<Self, LoadError> {
        let node = cluster.leader()?;
        let mut survivors = cluster.endpoints();
        let endpoint = vec![survivors.remove(node)];
        Ok(Self {
            node,
            endpoint,
            survivors,
        })
    }
}

fn record(
    devices: &[Device],
    since: Instant,
    time_s: Target,
    attempts: Target,
    measured: &mut Measured,
) {
    let last = devices.iter().map(|device| device.connected).max();
    let elapsed_s = (last.unwrap_or(since) - since).as_secs_f64();
    measured.record(
        "Time until all are connected",
        elapsed_s,
        Unit::Seconds,
        time_s,
    );
    let failed: u32 = devices
        .iter()
        .map(|device| device.client.failed_attempts)
        .sum();
    measured.record(
        "Failed connection attempts",
        failed.into(),
        Unit::Count,
        attempts,
    );
}

fn status(number: u32, payload: Bytes) -> Result<Publish, LoadError> {
    Ok(Publish {
        retain: true,
        ..message(parse(&format!("status/{number}"))?, payload)
    })
}

fn with_will(number: u32) -> Result<Connect, LoadError> {
    let topic = parse(&format!("status/{number}"))?;
    Ok(Connect {
        will: Some(Will {
            message: status(number, OFFLINE)?.into_message(topic),
            delay_interval_s: 0,
        }),
        ..persistent(&format!("device-{number}"))?
    })
}

/// Verifies that the watcher's queue has each device's will once, followed by its new status.
async fn verify_wills(endpoints: &[SocketAddr], count: u32) -> Result<(), LoadError> {
    let mut watcher = resume_session(endpoints, WATCHER, 0).await?;
    let expected = (0..count).map(|number| (number, [OFFLINE, ONLINE].into_iter()));
    let mut expected: BTreeMap<_, _> = expected.collect();
    for _ in 0..2 * count {
        let publish = watcher.take().await?;
        let next = topic_number(&publish).and_then(|number| expected.get_mut(&number)?.next());
        if next.as_ref() != Some(&publish.payload) {
            return Err(watcher.violation(&format!("expected {next:?}, received {publish:?}")));
        }
    }
    watcher.disconnect().await
}

/// Verifies that every device's retained status is `online`.
async fn verify_retained(endpoints: &[SocketAddr], count: u32) -> Result<(), LoadError> {
    let mut reader = Client::connect(endpoints, 0, &transient("reader")?).await?;
    reader.subscribe(&[STATUSES], RetainHandling::Send).await?;
    let mut missing: BTreeSet<u32> = (0..count).collect();
    while !missing.is_empty() {
        let publish = reader.take().await?;
        let is_new = topic_number(&publish).is_some_and(|number| missing.remove(&number));
        if !is_new || publish.payload != ONLINE {
            return Err(reader.violation(&format!("unexpected {publish:?}")));
        }
    }
    reader.disconnect().await
}

/// Verifies that both subscriptions of every device have survived.
async fn verify_subscriptions(
    endpoints: &[SocketAddr],
    devices: &mut [Device],
) -> Result<(), LoadError> {
    let mut publisher = Client::connect(endpoints, 0, &transient("publisher")?).await?;
    let commands = devices
        .iter()
        .map(|device| Stream::new("command", device.number));
    let commands: Vec<Stream> = commands.collect::<Result<_, _>>()?;
    let common = Stream::new("fleet", 0)?;
    let messages = commands.iter().map(|command| command.message(0));
    publisher.publish(WINDOW, messages).await.result?;
    publisher.publish(1, common.messages(0..1)).await.result?;
    let receivers = devices
        .iter_mut()
        .zip(&commands)
        .map(async |(device, command)| {
            command.expect(&mut device.client, 1).await?;
            common.expect(&mut device.client, 1).await
        });
    unconstrained(try_join_all(receivers)).await?;
    Ok(())
}
