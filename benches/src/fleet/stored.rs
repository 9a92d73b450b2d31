//! Rows 5 and 6: the memory and disk space of offline sessions and retained messages.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use codec::{Publish, RetainHandling};

use super::Trial;
use super::client::{
    Client, SETUP_CLIENTS, WINDOW, for_each, message, parse, topic_number, transient,
};
use super::cluster::{ANY_CONNECT_RATE, Cluster, MB, Memory};
use super::outcome::{Measured, Target, Unit};
use super::stream::{Stream, create_session, payload, resume_session, sample};
use crate::error::LoadError;

const DEVICE: &str = "device";
const RETAINED_BYTES: usize = 500;
/// Retained messages below one topic level, which one client publishes or reads.
const GROUP_MESSAGES: u32 = 5_000;
/// Groups that are published or read concurrently.
const CONCURRENT_GROUPS: u32 = 12;

/// What a row stores, and its targets.
#[derive(Debug)]
struct Stored {
    noun: &'static str,
    count: u32,
    each_bytes: Target,
    settled_mb: Target,
}

/// Row 5. Each session has two filters of its own, one with a wildcard, and one common filter.
pub(super) async fn sessions(trial: &Trial<'_>, measured: &mut Measured) -> Result<(), LoadError> {
    let mut cluster = Cluster::start(trial, ANY_CONNECT_RATE)?;
    let endpoints = cluster.endpoints();
    let count = trial.scaled(200_000);
    let common = Stream::new("fleet", 0)?;
    let before = cluster.settled().await?;
    for_each(count, SETUP_CLIENTS, async |number| {
        let (command, config) = (format!("command/{number}"), format!("config/{number}/#"));
        create_session(
            &endpoints,
            DEVICE,
            number,
            &[&command, &config, common.topic()],
        )
        .await
    })
    .await?;
    let stored = Stored {
        noun: "session",
        count,
        each_bytes: Target::Must(1_800.0),
        settled_mb: Target::None,
    };
    stored.measure(&mut cluster, &before, measured).await?;

    let mut publisher = Client::connect(&endpoints, 0, &transient("publisher")?).await?;
    publisher.publish(1, common.messages(0..1)).await.result?;
    for number in sample(count) {
        let mut client = resume_session(&endpoints, DEVICE, number).await?;
        common.expect(&mut client, 1).await?;
        for prefix in ["command", "config"] {
            let own = Stream::new(prefix, number)?;
            publisher.publish(1, own.messages(0..1)).await.result?;
            own.expect(&mut client, 1).await?;
        }
        client.disconnect().await?;
    }
    Ok(())
}

/// Row 6.
pub(super) async fn retained(trial: &Trial<'_>, measured: &mut Measured) -> Result<(), LoadError> {
    let mut cluster = Cluster::start(trial, "")?;
    let endpoints = cluster.endpoints();
    let count = trial.scaled(500_000);
    let groups = count.div_ceil(GROUP_MESSAGES);
    let size = |group: u32| (count - group * GROUP_MESSAGES).min(GROUP_MESSAGES);
    let before = cluster.settled().await?;
    for_each(groups, CONCURRENT_GROUPS, async |group| {
        publish_group(&endpoints, group, size(group)).await
    })
    .await?;
    let stored = Stored {
        noun: "retained message",
        count,
        each_bytes: Target::None,
        settled_mb: Target::Must(450.0),
    };
    stored.measure(&mut cluster, &before, measured).await?;

    for_each(groups, CONCURRENT_GROUPS, async |group| {
        read_group(&endpoints, group, size(group)).await
    })
    .await?;
    let started = Instant::now();
    read_all(&endpoints, count).await?;
    let replay_s = started.elapsed().as_secs_f64();
    measured.report("Replay to one subscriber", replay_s, Unit::Seconds);
    let peak = cluster.peak()?.largest() / MB;
    measured.report("Peak memory, including reading all", peak, Unit::Megabytes);
    Ok(())
}

impl Stored {
    async fn measure(
        &self,
        cluster: &mut Cluster,
        before: &Memory,
        measured: &mut Measured,
    ) -> Result<(), LoadError> {
        let (noun, count) = (self.noun, f64::from(self.count));
        let after = cluster.settled().await?;
        let each = after.since(before).largest() / count;
        measured.record(
            &format!("Memory per {noun}"),
            each,
            Unit::Bytes,
            self.each_bytes,
        );
        measured.report("Memory when empty", before.largest() / MB, Unit::Megabytes);
        measured.record(
            "Settled memory",
            after.largest() / MB,
            Unit::Megabytes,
            self.settled_mb,
        );
        measured.report(
            "Peak memory",
            cluster.peak()?.largest() / MB,
            Unit::Megabytes,
        );
        let node = cluster.follower()?;
        measured.report("Restart until ready", cluster.restart(node)?, Unit::Seconds);
        let disk = cluster.state_bytes(node)? / count;
        measured.report(&format!("Disk per {noun}"), disk, Unit::Bytes);
        Ok(())
    }
}

async fn publish_group(endpoints: &[SocketAddr], group: u32, size: u32) -> Result<(), LoadError> {
    let connect = transient(&format!("publisher-{group}"))?;
    let mut client = Client::connect(endpoints, group, &connect).await?;
    let messages = (0..size).map(|number| {
        let topic = parse(&format!("state/{group}/{number}"))?;
        Ok(Publish {
            retain: true,
            ..message(topic, payload(group, number, RETAINED_BYTES))
        })
    });
    let messages: Vec<Publish> = messages.collect::<Result<_, LoadError>>()?;
    client.publish(WINDOW, messages.into_iter()).await.result?;
    client.disconnect().await
}

/// Receives all `count` retained messages with one subscription.
async fn read_all(endpoints: &[SocketAddr], count: u32) -> Result<(), LoadError> {
    let mut client = Client::connect(endpoints, 0, &transient("reader")?).await?;
    client.subscribe(&["state/#"], RetainHandling::Send).await?;
    for _ in 0..count {
        client.take().await?;
    }
    client.disconnect().await
}

/// Verifies that a new subscription receives each message of a group once and unaltered.
async fn read_group(endpoints: &[SocketAddr], group: u32, size: u32) -> Result<(), LoadError> {
    let connect = transient(&format!("reader-{group}"))?;
    let mut client = Client::connect(endpoints, group + 1, &connect).await?;
    client
        .subscribe(&[&format!("state/{group}/+")], RetainHandling::Send)
        .await?;
    let mut missing: BTreeSet<u32> = (0..size).collect();
    while !missing.is_empty() {
        let publish = client.take().await?;
        let is_expected = topic_number(&publish).is_some_and(|number| {
            missing.remove(&number) && publish.payload == payload(group, number, RETAINED_BYTES)
        });
        if !is_expected || !publish.retain {
            return Err(client.violation(&format!("repeated or altered: {:?}", publish.topic)));
        }
    }
    client.disconnect().await
}
