//! An MQTT 5 client that survives the failure of a Holdfast node (rumqttc 0.25, QoS 1).
//!
//! `subscribe` prints each message. `publish` publishes each line of standard input, and exits when
//! all lines are acknowledged.
//!
//! QoS 1 can deliver a message twice. QoS 2 is not an alternative, because rumqttc cannot resume an
//! incoming QoS 2 handshake after a reconnect.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::wildcard_enum_match_arm,
    reason = "a command-line program that prints, and ignores most MQTT events"
)]

use std::collections::VecDeque;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, io, thread};

use rumqttc::Outgoing;
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Packet, PubAckReason, SubscribeReasonCode};
use rumqttc::v5::{Client, Connection, Event, MqttOptions};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const USAGE: &str = "usage: client subscribe|publish HOST:PORT...";
const TOPIC: &str = "example/messages";
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// Messages that the broker may send before the first one is acknowledged.
const RECEIVE_MAXIMUM: u16 = 100;

fn main() -> Result<()> {
    run(&env::args().skip(1).collect::<Vec<_>>())
}

pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let (mode, addresses) = arguments.split_first().ok_or(USAGE)?;
    let servers = addresses
        .iter()
        .map(|address| options(&format!("rust-{mode}"), address))
        .collect::<Result<VecDeque<_>>>()?;
    let first = servers.front().ok_or(USAGE)?.clone();
    // The request queue must have capacity for the acknowledgements of all in-flight messages.
    let (client, connection) = Client::new(first, 2 * usize::from(RECEIVE_MAXIMUM));
    let failover = Failover {
        connection,
        servers,
    };
    match mode.as_str() {
        "subscribe" => subscribe(&client, failover),
        "publish" => publish_lines(&client, failover),
        _ => Err(USAGE.into()),
    }
}

fn options(client_id: &str, address: &str) -> Result<MqttOptions> {
    let (host, port) = address.rsplit_once(':').ok_or(USAGE)?;
    let mut options = MqttOptions::new(client_id, host, port.parse()?);
    options
        .set_clean_start(false)
        .set_session_expiry_interval(Some(3600))
        .set_keep_alive(Duration::from_secs(10))
        .set_manual_acks(true)
        .set_receive_maximum(Some(RECEIVE_MAXIMUM))
        .set_max_packet_size(Some(2 * 1024 * 1024));
    Ok(options)
}

/// A connection that moves to the next server when it fails.
struct Failover {
    /// Holds the in-flight messages, so it is kept across reconnects.
    connection: Connection,
    /// The options for each server, starting with the current one.
    servers: VecDeque<MqttOptions>,
}

impl Failover {
    /// Returns the next event, reconnecting as often as necessary.
    fn next_event(&mut self) -> Result<Event> {
        let mut delay = RETRY_DELAY_MIN;
        loop {
            match self.connection.iter().next().ok_or("client dropped")? {
                Ok(event) => {
                    self.log(&event);
                    return Ok(event);
                }
                Err(error) => eprintln!("connection failed: {error}"),
            }
            self.servers.rotate_left(1);
            self.connection.eventloop.options = self.servers.front().ok_or(USAGE)?.clone();
            thread::sleep(delay);
            delay = RETRY_DELAY_MAX.min(delay * 2);
        }
    }

    fn log(&self, event: &Event) {
        if let Event::Incoming(Packet::ConnAck(ack)) = event {
            let (host, port) = self.connection.eventloop.options.broker_address();
            let resumed = ack.session_present;
            let session = if resumed { "resumed" } else { "new" };
            eprintln!("connected to {host}:{port}, session {session}");
        }
    }
}

fn subscribe(client: &Client, mut failover: Failover) -> Result<()> {
    let mut subscribed = false;
    loop {
        match failover.next_event()? {
            // A resumed session lacks the subscription if the last connection ended before SUBACK.
            Event::Incoming(Packet::ConnAck(ack)) if !(ack.session_present && subscribed) => {
                subscribed = false;
                client.try_subscribe(TOPIC, QoS::AtLeastOnce)?;
            }
            Event::Incoming(Packet::SubAck(ack)) => {
                if !matches!(ack.return_codes[..], [SubscribeReasonCode::Success(_)]) {
                    return Err(format!("subscription refused: {:?}", ack.return_codes).into());
                }
                subscribed = true;
                eprintln!("subscribed");
            }
            Event::Incoming(Packet::Publish(message)) => {
                // Process the message first, then acknowledge it.
                println!("{}", String::from_utf8_lossy(&message.payload));
                client.try_ack(&message)?;
            }
            _ => {}
        }
    }
}

fn publish_lines(client: &Client, failover: Failover) -> Result<()> {
    let (sender, acks) = mpsc::sync_channel(1);
    // The connection needs its own thread, to send pings while this one waits for input.
    let network = thread::spawn(move || forward_acks(failover, &sender));
    for line in io::stdin().lines() {
        client.publish(TOPIC, QoS::AtLeastOnce, false, line?)?;
        // Send one message at a time: rumqttc retransmits by packet id, not in the original order.
        match acks.recv() {
            Ok(PubAckReason::Success | PubAckReason::NoMatchingSubscribers) => {}
            Ok(reason) => return Err(format!("message refused: {reason:?}").into()),
            Err(_) => break, // The network thread failed; its error is returned below.
        }
    }
    client.disconnect().ok();
    network.join().or(Err("the network thread panicked"))?
}

/// Drives the connection until DISCONNECT is sent, and reports each PUBACK.
fn forward_acks(mut failover: Failover, acks: &mpsc::SyncSender<PubAckReason>) -> Result<()> {
    let mut connected_once = false;
    loop {
        match failover.next_event()? {
            Event::Incoming(Packet::ConnAck(ack)) => {
                // Without a session, rumqttc silently discards its unacknowledged messages.
                if connected_once && !ack.session_present {
                    return Err("session lost: the last message may not be published".into());
                }
                connected_once = true;
            }
            Event::Incoming(Packet::PubAck(ack)) => acks.send(ack.reason)?,
            Event::Outgoing(Outgoing::Disconnect) => return Ok(()),
            _ => {}
        }
    }
}
