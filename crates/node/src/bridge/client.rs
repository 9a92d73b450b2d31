//! The MQTT client connection of a bridge to either of its brokers.

use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::time::Duration;

use bytes::BytesMut;
use codec::{Connack, Connect, Decoder, Limits, Packet, ProtocolVersion, Qos, ReasonCode, encode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf, split};
use tokio::time::timeout;

use super::WINDOW;
use super::error::BridgeError;
use super::forwarder::TargetLimits;
use crate::transport::dial::Stream;

/// The timeout for sending CONNECT and receiving CONNACK.
const CONNACK_TIMEOUT: Duration = Duration::from_secs(20);
/// The largest packet that the protocol allows.
const PACKET_BYTES_MAX: usize = 268_435_460;
/// With this many bytes buffered for either broker, the bridge stops reading from the source.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// The number of messages in flight to an MQTT 3.1.1 broker, which cannot report its limit. This is
/// Mosquitto's default.
const WINDOW_BEFORE_5: u16 = 20;

/// The read half of a connection.
pub(super) struct Incoming {
    reader: ReadHalf<Box<dyn Stream>>,
    input: BytesMut,
    decoder: Decoder,
    /// Packets that arrived while [`Link::request`] waited for its response.
    postponed: VecDeque<Packet>,
}

/// The write half of a connection.
pub(super) struct Outgoing {
    writer: WriteHalf<Box<dyn Stream>>,
    output: BytesMut,
    version: ProtocolVersion,
}

/// A connection that the broker has accepted.
pub(super) struct Link {
    pub(super) incoming: Incoming,
    pub(super) outgoing: Outgoing,
    pub(super) connack: Box<Connack>,
}

impl Link {
    /// Sends CONNECT over an open stream, and waits for CONNACK.
    ///
    /// # Errors
    /// The broker refuses the connection, or does not respond in time.
    pub(super) async fn open(
        stream: Box<dyn Stream>,
        connect: Connect,
    ) -> Result<Self, BridgeError> {
        let version = connect.version;
        let (reader, writer) = split(stream);
        let limits = Limits {
            packet_bytes_max: PACKET_BYTES_MAX,
            ..Limits::default()
        };
        let mut incoming = Incoming {
            reader,
            input: BytesMut::new(),
            decoder: Decoder::from_server(version, limits),
            postponed: VecDeque::new(),
        };
        let mut outgoing = Outgoing {
            writer,
            output: BytesMut::new(),
            version,
        };
        outgoing.enqueue(&Packet::Connect(Box::new(connect)))?;
        let opened = async {
            outgoing.flush().await?;
            incoming.next().await
        };
        let response = timeout(CONNACK_TIMEOUT, opened).await;
        let response = response.map_err(|_elapsed| BridgeError::ConnackTimeout)??;
        let Packet::Connack(connack) = response else {
            return Err(BridgeError::ExpectedConnack(response.packet_type()));
        };
        if connack.reason_code != ReasonCode::Success {
            return Err(BridgeError::ConnectRefused(connack.reason_code));
        }
        Ok(Self {
            incoming,
            outgoing,
            connack,
        })
    }

    /// Sends a SUBSCRIBE or an UNSUBSCRIBE to this cluster, and waits for the response.
    ///
    /// # Errors
    /// The connection fails.
    pub(super) async fn request(&mut self, packet: &Packet) -> Result<(), BridgeError> {
        self.outgoing.enqueue(packet)?;
        self.outgoing.flush().await?;
        loop {
            let packet = self.incoming.read().await?;
            if matches!(packet, Packet::Suback(_) | Packet::Unsuback(_)) {
                return Ok(());
            }
            self.incoming.postponed.push_back(packet);
        }
    }

    /// Returns the limits for publishers that the broker set in CONNACK.
    pub(super) fn limits(&self) -> TargetLimits {
        let connack = &self.connack;
        let window = match self.outgoing.version {
            ProtocolVersion::V5 => connack.receive_maximum.map_or(WINDOW, NonZeroU16::get),
            ProtocolVersion::V31 | ProtocolVersion::V311 => WINDOW_BEFORE_5,
        };
        let packet_bytes_max = connack.maximum_packet_size;
        TargetLimits {
            window: window.into(),
            max_qos: connack.maximum_qos.unwrap_or(Qos::ExactlyOnce),
            retains: connack.retain_available.unwrap_or(true),
            packet_bytes_max: packet_bytes_max.and_then(|max| usize::try_from(max.get()).ok()),
        }
    }
}

impl Incoming {
    /// Reads the next packet. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Packet, BridgeError> {
        match self.postponed.pop_front() {
            Some(packet) => Ok(packet),
            None => self.read().await,
        }
    }

    async fn read(&mut self) -> Result<Packet, BridgeError> {
        loop {
            if let Some(packet) = self.decoder.decode(&mut self.input)? {
                return Ok(packet);
            }
            if self.reader.read_buf(&mut self.input).await? == 0 {
                return Err(BridgeError::Closed);
            }
        }
    }
}

impl Outgoing {
    /// Appends a packet to the output buffer.
    pub(super) fn enqueue(&mut self, packet: &Packet) -> Result<(), BridgeError> {
        Ok(encode(packet, self.version, &mut self.output)?)
    }

    pub(super) fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.output.len() >= OUTPUT_BYTES_MAX
    }

    /// Writes the whole output buffer. Cancel-safe.
    pub(super) async fn flush(&mut self) -> Result<(), BridgeError> {
        while !self.output.is_empty() {
            if self.writer.write_buf(&mut self.output).await? == 0 {
                return Err(BridgeError::Io(std::io::ErrorKind::WriteZero.into()));
            }
        }
        Ok(self.writer.flush().await?)
    }
}
