//! A connection of a bridge: it is a client of both brokers.

use std::num::NonZeroU16;
use std::time::Duration;

use bytes::BytesMut;
use codec::{Connack, Connect, Decoder, Limits, Packet, ProtocolVersion, Qos, ReasonCode, encode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf, split};
use tokio::time::timeout;

use super::WINDOW;
use super::forwarder::{Broken, Target};
use crate::transport::dial::Stream;

/// Until CONNACK, and for the SUBACK of each subscription.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// Bytes of a packet: all that the protocol allows.
const PACKET_BYTES_MAX: usize = 268_435_460;
/// Bytes that wait for a broker before no more is taken from the other one.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// Messages under way to a broker of 3.1.1, which cannot say how many it takes: mosquitto's default.
const WINDOW_BEFORE_5: u16 = 20;

/// What a broker sends.
pub(super) struct Incoming {
    reader: ReadHalf<Box<dyn Stream>>,
    input: BytesMut,
    decoder: Decoder,
}

/// What it is sent.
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
    /// Sends CONNECT over a stream that stands, and takes the CONNACK.
    ///
    /// # Errors
    /// The broker refuses, or does not answer in time.
    pub(super) async fn open(stream: Box<dyn Stream>, connect: Connect) -> Result<Self, Broken> {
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
        };
        let mut outgoing = Outgoing {
            writer,
            output: BytesMut::new(),
            version,
        };
        outgoing.put(&Packet::Connect(Box::new(connect)))?;
        let opened = async {
            outgoing.flush().await?;
            incoming.next().await
        };
        let answer = timeout(ANSWER_WITHIN, opened).await;
        let answer =
            answer.map_err(|_elapsed| Broken("the broker does not answer".to_owned()))??;
        let Packet::Connack(connack) = answer else {
            let kind = answer.packet_type();
            return Err(Broken(format!("the broker answered CONNECT by {kind:?}")));
        };
        if connack.reason_code != ReasonCode::Success {
            let reason = connack.reason_code;
            return Err(Broken(format!("the broker refuses CONNECT: {reason:?}")));
        }
        Ok(Self {
            incoming,
            outgoing,
            connack,
        })
    }

    /// What the broker takes from a publisher, by its CONNACK.
    pub(super) fn takes(&self) -> Target {
        let connack = &self.connack;
        let window = match self.outgoing.version {
            ProtocolVersion::V5 => connack.receive_maximum.map_or(WINDOW, NonZeroU16::get),
            ProtocolVersion::V31 | ProtocolVersion::V311 => WINDOW_BEFORE_5,
        };
        let packet_bytes_max = connack.maximum_packet_size;
        Target {
            window: window.into(),
            max_qos: connack.maximum_qos.unwrap_or(Qos::ExactlyOnce),
            retains: connack.retain_available.unwrap_or(true),
            packet_bytes_max: packet_bytes_max.and_then(|max| usize::try_from(max.get()).ok()),
        }
    }
}

impl Incoming {
    /// The next packet. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Packet, Broken> {
        loop {
            let decoded = self.decoder.decode(&mut self.input);
            let decoded = decoded
                .map_err(|error| Broken(format!("the broker sent what is malformed: {error}")))?;
            if let Some(packet) = decoded {
                return Ok(packet);
            }
            match self.reader.read_buf(&mut self.input).await {
                Ok(0) => return Err(Broken("the broker closed the connection".to_owned())),
                Ok(_) => {}
                Err(error) => return Err(Broken(error.to_string())),
            }
        }
    }
}

impl Outgoing {
    /// Adds a packet to what is to be written.
    pub(super) fn put(&mut self, packet: &Packet) -> Result<(), Broken> {
        encode(packet, self.version, &mut self.output).map_err(|error| Broken(error.to_string()))
    }

    pub(super) fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.output.len() >= OUTPUT_BYTES_MAX
    }

    /// Writes all of it. Cancel-safe.
    pub(super) async fn flush(&mut self) -> Result<(), Broken> {
        let written = async {
            while !self.output.is_empty() {
                if self.writer.write_buf(&mut self.output).await? == 0 {
                    return Err(std::io::ErrorKind::WriteZero.into());
                }
            }
            self.writer.flush().await
        };
        written.await.map_err(|error| Broken(error.to_string()))
    }
}
