//! The backlog of a shared subscription, and members that verify it together.

use std::cell::{Cell, RefCell};
use std::time::Instant;

use codec::{Packet, RetainHandling};
use futures::future::select_all;

use super::Trial;
use super::bystander::Bystanders;
use super::client::{Client, WINDOW, for_each, persistent, topic_number, transient};
use super::cluster::{Cluster, MB};
use super::outcome::{Measured, Target, Unit};
use super::stream::{Stream, create_session, sequence};
use crate::error::LoadError;

const GROUP: &str = "$share/workers/jobs/+";
const PUBLISHERS: u32 = 10;
const MEMBERS: u32 = 10;

/// The row `group-drain`.
pub(super) async fn drain(trial: &Trial<'_>, measured: &mut Measured) -> Result<(), LoadError> {
    let cluster = Cluster::start(trial, "")?;
    let (endpoints, each) = (
        cluster.endpoints(),
        trial.scaled(1_000_000).div_ceil(PUBLISHERS),
    );
    create_session(&endpoints, "offline", 0, &[GROUP]).await?;
    for_each(PUBLISHERS, PUBLISHERS, async |number| {
        let connect = transient(&format!("publisher-{number}"))?;
        let mut client = Client::connect(&endpoints, number, &connect).await?;
        let stream = Stream::new("jobs", number)?;
        client
            .publish(WINDOW, stream.messages(0..each))
            .await
            .result
    })
    .await?;
    let before = cluster.settled().await?.largest() / MB;
    measured.report("Settled memory with the backlog", before, Unit::Megabytes);
    cluster.reset_peak()?;
    let bystanders = Bystanders::start(&endpoints).await?;
    let members = for_each(MEMBERS, MEMBERS, async |number| {
        let session = if number % 2 == 0 {
            transient
        } else {
            persistent
        };
        let connect = session(&format!("member-{number}"))?;
        let mut client = Client::connect(&endpoints, number, &connect).await?;
        client.send_subscribe(&[GROUP], RetainHandling::DoNotSend)?;
        Ok(client)
    });
    let rate = work(members.await?, PUBLISHERS, each).await?;
    measured.report("Rate", rate, Unit::PerSecond);
    bystanders.finish(Target::Must(0.5), measured).await?;
    let peak = cluster.peak()?.largest() / MB;
    measured.report("Peak memory while draining", peak, Unit::Megabytes);
    Ok(())
}

/// Receives `each` messages of each publisher, once, at any member. Returns the messages per second.
pub(super) async fn work(
    members: Vec<Client>,
    publishers: u32,
    each: u32,
) -> Result<f64, LoadError> {
    let (started, left) = (Instant::now(), Cell::new(publishers * each));
    let seen = RefCell::new(vec![vec![false; each as usize]; publishers as usize]);
    let is_new = |publisher: u32, sequence: u32| {
        let mut seen = seen.borrow_mut();
        let flag = seen
            .get_mut(publisher as usize)?
            .get_mut(sequence as usize)?;
        Some(!std::mem::replace(flag, true))
    };
    let member = async |mut client: Client| {
        while left.get() > 0 {
            let packet = client.receive().await?;
            if let Packet::Publish(job) = &packet
                && let Some((publisher, sequence)) = topic_number(job).zip(sequence(job))
                && is_new(publisher, sequence) == Some(true)
            {
                client.acknowledge(job);
                left.set(left.get() - 1);
            } else if !matches!(packet, Packet::Suback(_)) {
                return Err(client.violation(&format!("unexpected {packet:?}")));
            }
        }
        Ok(())
    };
    let working = members.into_iter().map(|it| Box::pin(member(it)));
    select_all(working).await.0?;
    Ok(f64::from(publishers * each) / started.elapsed().as_secs_f64())
}
