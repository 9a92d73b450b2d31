//! Moves packets between a connection to the remote broker and the local connection of each
//! direction that uses it.

use std::convert::Infallible;
use std::future::pending;
use std::time::{Duration, Instant};

use codec::Packet;
use tokio::time::{MissedTickBehavior, interval_at};

use super::BridgeTask;
use super::client::{KEEP_ALIVE_S, Link};
use super::echoes::{AssumedEchoes, Echoes};
use super::error::{BridgeError, Side};
use super::forwarder::{Forwarder, Output, unexpected};
use super::record::Record;
use super::remote::Remote;
use super::retained::Resend;
use super::subscriber::Subscriber;
use crate::api::bridges::BridgeState;
use crate::cluster::broker::Broker;

const TICK_INTERVAL: Duration = Duration::from_millis(500);
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// A remote broker that sends nothing for this long is reported as not responding.
const STALLED_AFTER: Duration = Duration::from_secs(25);
/// A broker that sends nothing for this long is considered down. A large message on a slow link
/// delays the response to a ping.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The packet identifiers of SUBSCRIBE and UNSUBSCRIBE count down to about this one.
const SUBSCRIBE_ID_MIN: u16 = 64_000;

/// One direction: its local connection and its handshakes.
pub(super) struct Leg<'a> {
    task: &'a BridgeTask,
    local: Link,
    pub(super) forwarder: Forwarder,
}

/// The direction from the remote broker to this cluster.
pub(super) struct Inbound<'a> {
    pub(super) leg: Leg<'a>,
    pub(super) subscriber: Subscriber,
    pub(super) echoes: Echoes,
    /// Whether SUBSCRIBE waits for the outgoing backlog. It makes the remote broker repeat its retained
    /// messages, which would otherwise replace the newer ones in that backlog.
    pub(super) is_postponed: bool,
}

/// The direction from this cluster to the remote broker.
pub(super) struct Outbound<'a> {
    pub(super) leg: Leg<'a>,
    pub(super) resend: Resend,
    pub(super) assumed: Option<AssumedEchoes>,
}

/// A remote connection with one or both directions.
pub(super) struct Relay<'a> {
    broker: &'a Broker,
    pub(super) remote: Remote,
    pub(super) inbound: Option<Inbound<'a>>,
    pub(super) outbound: Option<Outbound<'a>>,
    /// `None` if a ping is due.
    last_ping: Option<Instant>,
}

impl<'a> Leg<'a> {
    pub(super) fn new(task: &'a BridgeTask, local: Link, forwarder: Forwarder) -> Self {
        Self {
            task,
            local,
            forwarder,
        }
    }

    /// Adds the messages forwarded since the last call to the metrics.
    fn count_forwarded(&mut self) {
        self.task
            .activity()
            .add_forwarded(self.forwarder.take_forwarded());
    }
}

impl Inbound<'_> {
    fn execute(&mut self, outputs: Vec<Output>, remote: &mut Link) -> Result<(), BridgeError> {
        for output in outputs {
            match output {
                Output::ToSource(packet) => remote.enqueue(&packet)?,
                Output::ToTarget(packet) => self.leg.local.enqueue(&packet)?,
                Output::Dropped(topic, cause) => {
                    self.leg.task.activity().add_dropped(&topic, cause)
                }
                Output::Echo(echo) => {
                    let (broker, forwarder) = (&self.leg.task.broker, &mut self.leg.forwarder);
                    let acknowledgements = self.echoes.receive(echo, broker, forwarder);
                    self.execute(acknowledgements, remote)?;
                }
                Output::Retained(topic) => {
                    let acknowledgement = self.echoes.remove(&topic);
                    self.execute(acknowledgement, remote)?;
                }
            }
        }
        Ok(())
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the forwarder rejects unexpected packets"
    )]
    async fn on_remote_packet(
        &mut self,
        packet: Packet,
        remote: &mut Link,
    ) -> Result<(), BridgeError> {
        let forwarder = &mut self.leg.forwarder;
        let outputs = match packet {
            Packet::Suback(suback) => {
                self.subscriber.on_suback(&suback)?;
                return self.subscribe(remote).await;
            }
            Packet::Unsuback(unsuback) => {
                self.subscriber.on_unsuback(unsuback.packet_id);
                return self.subscribe(remote).await;
            }
            Packet::Publish(publish) if self.subscriber.is_extra_copy(&publish) => {
                forwarder.terminate(&publish)
            }
            packet => forwarder.on_source_packet(packet)?,
        };
        self.execute(outputs, remote)
    }

    /// Sends the next requests, and stores the result after the last response.
    async fn subscribe(&mut self, remote: &mut Link) -> Result<(), BridgeError> {
        for packet in self.subscriber.requests() {
            remote.enqueue(&packet)?;
        }
        if !self.subscriber.is_complete() {
            return Ok(());
        }
        let task = self.leg.task;
        Record::set_filters(&task.broker, &task.bridge, self.subscriber.filters()).await
    }
}

impl Outbound<'_> {
    fn execute(&mut self, outputs: Vec<Output>, remote: &mut Link) -> Result<(), BridgeError> {
        for output in outputs {
            if let Some(assumed) = &mut self.assumed {
                assumed.observe(&output);
            }
            match output {
                Output::ToSource(packet) => self.leg.local.enqueue(&packet)?,
                Output::ToTarget(packet) => remote.enqueue(&packet)?,
                Output::Dropped(topic, cause) => {
                    self.leg.task.activity().add_dropped(&topic, cause)
                }
                Output::Echo(echo) => {
                    let acknowledgement = self.leg.forwarder.terminate(&echo);
                    self.execute(acknowledgement, remote)?;
                }
                Output::Retained(_) => {}
            }
        }
        Ok(())
    }
}

impl<'a> Relay<'a> {
    pub(super) fn new(broker: &'a Broker, remote: Remote) -> Self {
        Self {
            broker,
            remote,
            inbound: None,
            outbound: None,
            last_ping: Some(Instant::now()),
        }
    }

    /// Forwards packets until a connection fails.
    pub(super) async fn run(&mut self) -> Result<Infallible, BridgeError> {
        if let Some(inbound) = self.inbound.as_mut().filter(|it| !it.is_postponed) {
            inbound.subscribe(&mut self.remote.link).await?;
        }
        self.report();
        let mut tick = interval_at((Instant::now() + TICK_INTERVAL).into(), TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let error = loop {
            if let Err(error) = self.step(&mut tick).await {
                break error;
            }
        };
        self.legs().for_each(Leg::count_forwarded);
        Err(error)
    }

    /// Waits for one event, and handles it.
    async fn step(&mut self, tick: &mut tokio::time::Interval) -> Result<(), BridgeError> {
        let remote = &mut self.remote.link;
        let (inbound, outbound) = (self.inbound.as_mut(), self.outbound.as_mut());
        let may_receive = inbound.as_ref().is_none_or(|it| !it.leg.local.is_full());
        // A forwarded packet identifier must not equal that of a pending SUBSCRIBE.
        let may_send = !remote.is_full()
            && inbound
                .as_ref()
                .is_none_or(|it| it.is_postponed || it.subscriber.is_complete());
        let may_resend = may_send
            && outbound
                .as_ref()
                .is_some_and(|it| it.resend.is_due(&it.leg.forwarder));
        tokio::select! {
            received = remote.progress(may_receive) => {
                if let Some(packet) = received.map_err(BridgeError::of_remote)? {
                    self.on_remote_packet(packet).await?;
                }
            }
            received = progress(inbound.map(|it| &mut it.leg), true) => {
                if let (Some(packet), Some(inbound)) = (received?, &mut self.inbound) {
                    if matches!(packet, Packet::Pingresp) {
                        inbound.echoes.corrections.on_ping_response();
                    }
                    let outputs = inbound.leg.forwarder.on_target_packet(packet)?;
                    inbound.execute(outputs, &mut self.remote.link)?;
                }
            }
            received = progress(outbound.map(|it| &mut it.leg), may_send) => {
                if let (Some(packet), Some(outbound)) = (received?, &mut self.outbound) {
                    let outputs = outbound.leg.forwarder.on_source_packet(packet)?;
                    outbound.execute(outputs, &mut self.remote.link)?;
                }
            }
            () = tokio::task::yield_now(), if may_resend => self.resend()?,
            _ = tick.tick() => self.on_tick().await?,
        }
        self.assume_echoes()
    }

    fn assume_echoes(&mut self) -> Result<(), BridgeError> {
        let assumed = self.outbound.as_mut().and_then(|it| it.assumed.as_mut());
        let (Some(assumed), Some(inbound)) = (assumed, &mut self.inbound) else {
            return Ok(());
        };
        for echo in assumed.take() {
            let Some(echo) = inbound.leg.forwarder.mirrored(echo) else {
                continue;
            };
            if echo.packet_id.is_none() {
                // Only a ping can confirm it.
                self.last_ping = None;
            }
            let acknowledgements = inbound.echoes.insert(echo, Vec::new());
            inbound.execute(acknowledgements, &mut self.remote.link)?;
        }
        Ok(())
    }

    async fn on_remote_packet(&mut self, packet: Packet) -> Result<(), BridgeError> {
        let remote = &mut self.remote.link;
        match (&packet, &mut self.inbound, &mut self.outbound) {
            (Packet::Pingresp, _, outbound) => {
                outbound
                    .iter_mut()
                    .for_each(|it| it.resend.on_ping_response());
                Ok(())
            }
            (Packet::Disconnect(_), _, Some(_)) => {
                Err(unexpected(Side::Target, &packet).of_remote())
            }
            (Packet::Puback(_) | Packet::Pubrec(_) | Packet::Pubcomp(_), _, Some(outbound)) => {
                let outputs = outbound.leg.forwarder.on_target_packet(packet)?;
                outbound.execute(outputs, remote)
            }
            (_, Some(inbound), _) => inbound.on_remote_packet(packet, remote).await,
            (_, None, _) => Err(unexpected(Side::Target, &packet)),
        }
    }

    fn resend(&mut self) -> Result<(), BridgeError> {
        let Some(outbound) = &mut self.outbound else {
            return Ok(());
        };
        for publish in outbound.resend.next_page(self.broker) {
            let outputs = outbound
                .leg
                .forwarder
                .on_source_packet(Packet::Publish(publish))?;
            outbound.execute(outputs, &mut self.remote.link)?;
        }
        Ok(())
    }

    async fn on_tick(&mut self) -> Result<(), BridgeError> {
        if let Some(outbound) = &mut self.outbound {
            outbound.resend.on_backlog(outbound.leg.task.backlog());
            let outputs = outbound.leg.forwarder.on_tick();
            outbound.execute(outputs, &mut self.remote.link)?;
            let forwarder = &outbound.leg.forwarder;
            let is_due =
                outbound.resend.is_complete(forwarder) && forwarder.is_idle_from(SUBSCRIBE_ID_MIN);
            if let Some(inbound) = self.inbound.as_mut().filter(|it| it.is_postponed && is_due) {
                inbound.is_postponed = false;
                inbound.subscribe(&mut self.remote.link).await?;
            }
        }
        if let Some(inbound) = &mut self.inbound {
            let forwarder = &inbound.leg.forwarder;
            let outputs = inbound.echoes.resolve(self.broker, forwarder).await;
            inbound.execute(outputs, &mut self.remote.link)?;
            if inbound.echoes.corrections.needs_ping() {
                self.last_ping = None;
            }
        }
        self.legs().for_each(Leg::count_forwarded);
        self.report();
        self.keep_alive()
    }

    fn keep_alive(&mut self) -> Result<(), BridgeError> {
        let locals = [
            self.inbound.as_mut().map(|it| &mut it.leg.local),
            self.outbound.as_mut().map(|it| &mut it.leg.local),
        ];
        let links: Vec<&mut Link> = locals
            .into_iter()
            .flatten()
            .chain([&mut self.remote.link])
            .collect();
        if links.iter().any(|link| link.silent_for() > IDLE_TIMEOUT) {
            return Err(BridgeError::KeepAliveTimeout);
        }
        // A broker may require a shorter keep alive than the bridge requested [MQTT-3.2.2-21].
        let required = links
            .iter()
            .filter_map(|link| link.connack.server_keep_alive);
        let keep_alive_s = required
            .filter(|seconds| *seconds > 0)
            .fold(KEEP_ALIVE_S, u16::min);
        let interval = PING_INTERVAL.min(Duration::from_secs(keep_alive_s.into()) / 3);
        if self.last_ping.is_none_or(|last| last.elapsed() >= interval) {
            self.last_ping = Some(Instant::now());
            for link in links {
                link.enqueue(&Packet::Pingreq)?;
            }
            if let Some(inbound) = &mut self.inbound {
                inbound.echoes.corrections.on_ping();
            }
            if let Some(outbound) = &mut self.outbound {
                outbound
                    .resend
                    .on_ping(self.broker, &outbound.leg.forwarder);
            }
        }
        Ok(())
    }

    fn report(&mut self) {
        let url = self.remote.url.to_string();
        let (state, error) = if self.remote.link.silent_for() < STALLED_AFTER {
            (BridgeState::Connected, None)
        } else {
            (
                BridgeState::Stalled,
                Some("the remote broker is not responding"),
            )
        };
        for leg in self.legs() {
            let activity = leg.task.activity();
            activity.set_state(&state, error.map(str::to_owned));
            activity.set_url(&url);
        }
    }

    fn legs(&mut self) -> impl Iterator<Item = &mut Leg<'a>> {
        let inbound = self.inbound.iter_mut().map(|it| &mut it.leg);
        inbound.chain(self.outbound.iter_mut().map(|it| &mut it.leg))
    }
}

/// Like [`Link::progress`] on the local connection, but never completes without one. Cancel-safe.
async fn progress(
    leg: Option<&mut Leg<'_>>,
    may_read: bool,
) -> Result<Option<Packet>, BridgeError> {
    match leg {
        Some(leg) => leg.local.progress(may_read).await,
        None => pending().await,
    }
}
