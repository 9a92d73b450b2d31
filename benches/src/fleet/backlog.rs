//! Rows 3 and 4: long queues of offline consumers, each with its own topic and publisher.

use std::net::SocketAddr;
use std::time::Instant;

use super::Trial;
use super::client::{Client, WINDOW, for_each, transient};
use super::cluster::{Cluster, MB};
use super::outcome::{Measured, Target, Unit};
use super::stream::{Stream, create_session, resume_session};
use crate::error::LoadError;

const CONSUMER: &str = "consumer";
const CONSUMERS_MIN: u32 = 100;
/// Further consumers keep each queue at this length, below the default limit.
const QUEUE_MESSAGES_MAX: u32 = 50_000;
const MEMORY_HIGH_BYTES: u32 = 600 << 20;
const RESTART_MAX_S: f64 = 5.0;
/// The difference between two restart times that counts as noise.
const RESTART_NOISE_S: f64 = 1.0;

/// Queues of equal length.
#[derive(Debug)]
struct Backlog {
    endpoints: Vec<SocketAddr>,
    consumers: u32,
    /// Messages per queue.
    length: u32,
}

/// Row 3.
pub(super) async fn limited(trial: &Trial<'_>, measured: &mut Measured) -> Result<(), LoadError> {
    let mut cluster = Cluster::start(trial, &format!("memory_high = {MEMORY_HIGH_BYTES}"))?;
    let messages = trial.scaled(3_000_000);
    let limit = Target::Must(f64::from(MEMORY_HIGH_BYTES) / MB);
    let mut backlog = Backlog::create(&cluster, messages).await?;
    let fill_s = measured.verify(backlog.grow_to(messages).await);
    let peak = cluster.peak()?.largest() / MB;
    measured.record("Peak memory while filling", peak, Unit::Megabytes, limit);
    let Some(fill_s) = fill_s else {
        return Ok(());
    };
    measured.report("Time to fill", fill_s, Unit::Seconds);
    let settled = cluster.settled().await?.largest() / MB;
    measured.report("Settled memory", settled, Unit::Megabytes);

    if let Some(ready_s) = measured.verify(cluster.restart(cluster.follower()?)) {
        let target = Target::Must(RESTART_MAX_S);
        measured.record("Restart until ready", ready_s, Unit::Seconds, target);
    }
    measured.report("Time to drain", backlog.drain().await?, Unit::Seconds);
    let peak = cluster.peak()?.largest() / MB;
    measured.record(
        "Peak memory, including the drain",
        peak,
        Unit::Megabytes,
        limit,
    );
    Ok(())
}

/// Row 4.
pub(super) async fn growing(trial: &Trial<'_>, measured: &mut Measured) -> Result<(), LoadError> {
    let mut cluster = Cluster::start(trial, "")?;
    let (short, long) = (trial.scaled(1_000_000), trial.scaled(10_000_000));
    let mut backlog = Backlog::create(&cluster, long).await?;
    // A restart changes a node's memory, so only the other two are compared.
    let restarted = cluster.follower()?;

    backlog.grow_to(short).await?;
    let before = cluster.settled().await?.without(restarted);
    let messages_before = backlog.messages();
    measured.report(
        "Settled memory at 1 million",
        before.largest() / MB,
        Unit::Megabytes,
    );
    let short_s = cluster.restart(restarted)?;
    measured.report("Restart until ready at 1 million", short_s, Unit::Seconds);

    measured.report("Time to fill", backlog.grow_to(long).await?, Unit::Seconds);
    let after = cluster.settled().await?.without(restarted);
    measured.report(
        "Settled memory at 10 million",
        after.largest() / MB,
        Unit::Megabytes,
    );
    measured.report(
        "Peak memory",
        cluster.peak()?.largest() / MB,
        Unit::Megabytes,
    );
    let added = (backlog.messages() - messages_before).max(1.0);
    let each = after.since(&before).largest() / added;
    measured.record(
        "Memory per queued message",
        each,
        Unit::Bytes,
        Target::Must(10.0),
    );
    let long_s = cluster.restart(restarted)?;
    let target = Target::Must(short_s + RESTART_NOISE_S);
    measured.record(
        "Restart until ready at 10 million",
        long_s,
        Unit::Seconds,
        target,
    );
    let disk = cluster.state_bytes(restarted)? / backlog.messages();
    measured.report("Disk per queued message of 100 bytes", disk, Unit::Bytes);

    measured.report("Time to drain", backlog.drain().await?, Unit::Seconds);
    let peak = cluster.peak()?.largest() / MB;
    measured.report("Peak memory, including the drain", peak, Unit::Megabytes);
    Ok(())
}

impl Backlog {
    /// Creates enough offline consumers for `messages`.
    async fn create(cluster: &Cluster, messages: u32) -> Result<Self, LoadError> {
        let endpoints = cluster.endpoints();
        let consumers = messages.div_ceil(QUEUE_MESSAGES_MAX).max(CONSUMERS_MIN);
        for_each(consumers, consumers, async |number| {
            create_session(&endpoints, CONSUMER, number, &[stream(number)?.topic()]).await
        })
        .await?;
        Ok(Self {
            endpoints,
            consumers,
            length: 0,
        })
    }

    fn messages(&self) -> f64 {
        f64::from(self.consumers) * f64::from(self.length)
    }

    /// Publishes to all queues concurrently until they hold `messages`. Returns the seconds taken.
    async fn grow_to(&mut self, messages: u32) -> Result<f64, LoadError> {
        let started = Instant::now();
        let length = messages.div_ceil(self.consumers);
        for_each(self.consumers, self.consumers, async |number| {
            let connect = transient(&format!("publisher-{number}"))?;
            let mut client = Client::connect(&self.endpoints, number, &connect).await?;
            let stream = stream(number)?;
            let messages = stream.messages(self.length..length);
            client.publish(WINDOW / 2, messages).await.result?;
            client.disconnect().await
        })
        .await?;
        self.length = length;
        Ok(started.elapsed().as_secs_f64())
    }

    /// Resumes all consumers and verifies every message. Returns the seconds taken.
    async fn drain(&self) -> Result<f64, LoadError> {
        let started = Instant::now();
        for_each(self.consumers, self.consumers, async |number| {
            let mut client = resume_session(&self.endpoints, CONSUMER, number).await?;
            stream(number)?.expect(&mut client, self.length).await?;
            client.disconnect().await
        })
        .await?;
        Ok(started.elapsed().as_secs_f64())
    }
}

fn stream(number: u32) -> Result<Stream, LoadError> {
    Stream::new("queue", number)
}
