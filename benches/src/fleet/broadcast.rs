//! Rows 1, 2, 9 and 10: one topic with many subscribers.

use std::net::SocketAddr;
use std::time::Instant;

use codec::{Connect, RetainHandling};
use futures::future::join_all;
use tokio::task::spawn_local;

use super::Trial;
use super::bystander::Bystanders;
use super::client::{Client, SETUP_CLIENTS, WINDOW, for_each, transient};
use super::cluster::{ANY_CONNECT_RATE, Cluster, MB, Memory};
use super::outcome::{Measured, Target, Unit};
use super::stream::{Stream, create_session, resume_session, sample};
use crate::error::LoadError;

const BURST_MESSAGES: u32 = 200;
const PAUSE_MAX_S: f64 = 0.5;
const SUBSCRIBER: &str = "subscriber";

/// A broadcast in progress, and what observes it.
#[derive(Debug)]
struct Broadcast {
    before: Memory,
    bystanders: Bystanders,
    started: Instant,
    acknowledged: u32,
    closed: u32,
}

/// Row 1.
pub(super) async fn offline_burst(
    trial: &Trial<'_>,
    measured: &mut Measured,
) -> Result<(), LoadError> {
    let subscribers = trial.scaled(20_000);
    offline(
        trial,
        subscribers,
        BURST_MESSAGES,
        Target::Must(300.0),
        measured,
    )
    .await
}

/// Row 2.
pub(super) async fn offline_single(
    trial: &Trial<'_>,
    measured: &mut Measured,
) -> Result<(), LoadError> {
    offline(trial, trial.scaled(200_000), 1, Target::None, measured).await
}

async fn offline(
    trial: &Trial<'_>,
    subscribers: u32,
    messages: u32,
    growth_mb: Target,
    measured: &mut Measured,
) -> Result<(), LoadError> {
    let cluster = Cluster::start(trial, ANY_CONNECT_RATE)?;
    let endpoints = cluster.endpoints();
    let stream = stream()?;
    for_each(subscribers, SETUP_CLIENTS, async |number| {
        create_session(&endpoints, SUBSCRIBER, number, &[stream.topic()]).await
    })
    .await?;

    let before = cluster.settled().await?;
    let broadcast = Broadcast::publish(&cluster, before, messages, measured).await?;
    let acknowledged = broadcast.acknowledged;
    broadcast
        .finish(&cluster, Target::Must(PAUSE_MAX_S), growth_mb, measured)
        .await?;

    for number in sample(subscribers) {
        let mut client = resume_session(&endpoints, SUBSCRIBER, number).await?;
        stream.expect(&mut client, acknowledged).await?;
        // Unacknowledged messages may or may not follow.
        if acknowledged == messages {
            client.disconnect().await?;
        }
    }
    Ok(())
}

/// Rows 9 and 10. `session` builds the CONNECT for a client ID.
pub(super) async fn connected(
    trial: &Trial<'_>,
    session: fn(&str) -> Result<Connect, LoadError>,
    measured: &mut Measured,
) -> Result<(), LoadError> {
    let Some(subscribers) = trial.connections(5_000, measured) else {
        return Ok(());
    };
    let cluster = Cluster::start(trial, ANY_CONNECT_RATE)?;
    let endpoints = cluster.endpoints();
    let clients = for_each(subscribers, SETUP_CLIENTS, async |number| {
        subscribe(
            &endpoints,
            number,
            &session(&format!("{SUBSCRIBER}-{number}"))?,
        )
        .await
    })
    .await?;

    let before = cluster.settled().await?;
    let receivers = clients.into_iter().map(|mut client| {
        spawn_local(async move {
            stream()?.expect(&mut client, BURST_MESSAGES).await?;
            let received = Instant::now();
            // The subscribers stay connected, so that only the broadcast is measured.
            client.flush().await?;
            Ok((client, received))
        })
    });
    let receivers: Vec<_> = receivers.collect();
    let mut broadcast = Broadcast::publish(&cluster, before, BURST_MESSAGES, measured).await?;
    let (mut clients, mut errors) = (Vec::new(), Vec::new());
    let mut last = broadcast.started;
    for joined in join_all(receivers).await {
        match joined.map_err(|error| LoadError::Protocol(error.to_string()))? {
            Ok((client, received)) => {
                last = last.max(received);
                clients.push(client);
            }
            Err(error) => {
                broadcast.closed += u32::from(matches!(error, LoadError::Io { .. }));
                errors.push(error);
            }
        }
    }
    if let Some(first) = errors.first() {
        let failure = format!("{} subscribers failed, such as: {first}", errors.len());
        measured.failures.push(failure);
    } else {
        let delivered_s = (last - broadcast.started).as_secs_f64();
        measured.report("Time until all are delivered", delivered_s, Unit::Seconds);
    }
    broadcast
        .finish(&cluster, Target::Must(PAUSE_MAX_S), Target::None, measured)
        .await?;
    join_all(clients.into_iter().map(Client::disconnect))
        .await
        .into_iter()
        .collect()
}

async fn subscribe(
    endpoints: &[SocketAddr],
    number: u32,
    connect: &Connect,
) -> Result<Client, LoadError> {
    let mut client = Client::connect(endpoints, number, connect).await?;
    client
        .subscribe(&[stream()?.topic()], RetainHandling::Send)
        .await?;
    Ok(client)
}

fn stream() -> Result<Stream, LoadError> {
    Stream::new("broadcast", 0)
}

impl Broadcast {
    /// Starts the bystanders and publishes `messages`. `before` is the settled memory.
    async fn publish(
        cluster: &Cluster,
        before: Memory,
        messages: u32,
        measured: &mut Measured,
    ) -> Result<Self, LoadError> {
        let endpoints = cluster.endpoints();
        let stream = stream()?;
        let mut publisher = Client::connect(&endpoints, 0, &transient("publisher")?).await?;
        let bystanders = Bystanders::start(&endpoints).await?;
        cluster.reset_peak()?;
        let started = Instant::now();
        let published = publisher
            .publish(WINDOW, stream.messages(0..messages))
            .await;
        let elapsed_s = started.elapsed().as_secs_f64();

        let missing = f64::from(messages - published.acknowledged);
        measured.record(
            "Unacknowledged messages",
            missing,
            Unit::Count,
            Target::Must(0.0),
        );
        let closed = u32::from(matches!(published.result, Err(LoadError::Io { .. })));
        if measured.verify(published.result).is_some() {
            measured.report("Time until all are acknowledged", elapsed_s, Unit::Seconds);
        }
        Ok(Self {
            before,
            bystanders,
            started,
            acknowledged: published.acknowledged,
            closed,
        })
    }

    /// Records the figures. The bystanders run until memory has settled, to observe deferred work.
    async fn finish(
        self,
        cluster: &Cluster,
        pause_s: Target,
        growth_mb: Target,
        measured: &mut Measured,
    ) -> Result<(), LoadError> {
        let after = cluster.settled().await?;
        let closed = self.closed + self.bystanders.finish(pause_s, measured).await?;
        measured.record(
            "Closed clients",
            closed.into(),
            Unit::Count,
            Target::Must(0.0),
        );
        let peak = cluster.peak()?;
        let growth = peak.since(&self.before).largest() / MB;
        measured.record("Peak memory growth", growth, Unit::Megabytes, growth_mb);
        measured.report("Memory before", self.before.largest() / MB, Unit::Megabytes);
        measured.report("Peak memory", peak.largest() / MB, Unit::Megabytes);
        measured.report("Settled memory", after.largest() / MB, Unit::Megabytes);
        Ok(())
    }
}
