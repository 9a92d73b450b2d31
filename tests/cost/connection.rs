//! A client connection for bulk traffic. It records nothing and decodes only headers, so that the
//! test takes less time than the node.

use std::cell::Cell;
use std::io::ErrorKind;
use std::net::SocketAddr;

use bytes::{Buf as _, Bytes, BytesMut};
use codec::Packet;
use testkit::{ConnectOptions, wire};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// The default of `mqtt.receive_maximum`.
const WINDOW: usize = 100;
const CHUNK_BYTES: usize = 64 * 1_024;

const CONNACK: u8 = 2;
const PUBLISH: u8 = 3;
const PUBACK: u8 = 4;
const PUBREC: u8 = 5;
const PUBREL: u8 = 6;
const PUBCOMP: u8 = 7;
const SUBACK: u8 = 9;
const PINGRESP: u8 = 13;
const DISCONNECT: u8 = 14;
const PINGREQ_PACKET: &[u8] = &[0xC0, 0];
/// The lowest reason code that reports a failure.
const FAILURE: u8 = 0x80;

/// What all clients and API callers of a run have exchanged with the node.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// In both directions.
    pub(crate) bytes: Cell<usize>,
    pub(crate) deliveries: Cell<usize>,
    /// Connections, filters, messages and API requests that the node rejected.
    pub(crate) rejections: Cell<usize>,
}

/// A packet whose body is not decoded.
pub(crate) struct Frame {
    first_byte: u8,
    body: BytesMut,
}

/// Removes the first packet from `input`, if it is complete.
pub(crate) fn take_frame(input: &mut BytesMut) -> Option<Frame> {
    let first_byte = *input.first()?;
    let (length, length_bytes) = variable_integer(&input[1..])?;
    if input.len() < 1 + length_bytes + length {
        return None;
    }
    input.advance(1 + length_bytes);
    let body = input.split_to(length);
    Some(Frame { first_byte, body })
}

/// Returns a Variable Byte Integer and its size, if it is complete.
fn variable_integer(bytes: &[u8]) -> Option<(usize, usize)> {
    let size = bytes.iter().position(|byte| byte & 0x80 == 0)? + 1;
    let digits = bytes[..size].iter().rev();
    let value = digits.fold(0, |value, byte| value << 7 | usize::from(byte & 0x7F));
    Some((value, size))
}

/// An MQTT 5.0 connection. Every method is cancel-safe, and returns once the node has closed it.
pub(crate) struct Connection<'a> {
    stream: Option<TcpStream>,
    input: BytesMut,
    output: BytesMut,
    /// Requests that await their final response.
    pending: usize,
    is_acknowledging: bool,
    pub(crate) has_session: bool,
    traffic: &'a Traffic,
}

impl<'a> Connection<'a> {
    /// Connects and waits for CONNACK.
    pub(crate) async fn open(
        address: SocketAddr,
        options: &ConnectOptions,
        traffic: &'a Traffic,
    ) -> Self {
        let stream = TcpStream::connect(address).await.ok();
        let connect = Packet::Connect(Box::new(options.packet()));
        let mut connection = Self {
            stream: stream.filter(|it| it.set_nodelay(true).is_ok()),
            input: BytesMut::new(),
            output: wire::encode(&connect, options.version).into(),
            pending: 1,
            is_acknowledging: true,
            has_session: false,
            traffic,
        };
        while connection.pending > 0 && connection.transfer().await {}
        connection
    }

    /// Sends SUBSCRIBE or PUBLISH packets, and waits until the node has responded to all.
    pub(crate) async fn send(&mut self, packets: impl IntoIterator<Item = Bytes>) {
        // A PINGRESP shows that the node has read the packets at QoS 0.
        for packet in packets.into_iter().chain([PINGREQ_PACKET.into()]) {
            while self.pending >= WINDOW || self.output.len() >= CHUNK_BYTES {
                if !self.transfer().await {
                    return;
                }
            }
            let is_qos_0 = packet[0] >> 4 == PUBLISH && packet[0] & 0b110 == 0;
            self.pending += usize::from(!is_qos_0);
            self.output.extend_from_slice(&packet);
        }
        while self.pending > 0 && self.transfer().await {}
    }

    pub(crate) fn stop_acknowledging(&mut self) {
        self.is_acknowledging = false;
    }

    /// Receives messages indefinitely.
    pub(crate) async fn receive(&mut self) {
        while self.transfer().await {}
    }

    /// Reads and writes once. Returns whether the connection is still open.
    async fn transfer(&mut self) -> bool {
        if self.try_transfer().await.is_none() {
            self.stream = None;
        }
        while let Some(frame) = take_frame(&mut self.input) {
            self.handle(&frame);
        }
        // A socket that is always ready must not starve the other clients and the watchdog.
        tokio::task::yield_now().await;
        self.stream.is_some()
    }

    async fn try_transfer(&mut self) -> Option<()> {
        let stream = self.stream.as_ref()?;
        let mut interest = Interest::READABLE;
        if !self.output.is_empty() {
            interest |= Interest::WRITABLE;
        }
        stream.ready(interest).await.ok()?;
        self.input.reserve(CHUNK_BYTES / 4);
        let read = match stream.try_read_buf(&mut self.input) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            Ok(0) | Err(_) => return None,
            Ok(length) => length,
        };
        let mut written = 0;
        if !self.output.is_empty() {
            // After a failed write, the next read reports the end of the connection.
            written = stream.try_write(&self.output).unwrap_or(0);
            self.output.advance(written);
        }
        self.traffic.bytes.update(|bytes| bytes + read + written);
        Some(())
    }

    fn handle(&mut self, Frame { first_byte, body }: &Frame) {
        let reason_of_ack = body.get(2..3).unwrap_or_default();
        match first_byte >> 4 {
            CONNACK => {
                self.has_session = body[0] == 1;
                self.complete(&body[1..2]);
            }
            PUBLISH => {
                self.traffic.deliveries.update(|count| count + 1);
                let after_topic = &body[2 + usize::from(u16::from_be_bytes([body[0], body[1]]))..];
                match first_byte >> 1 & 0b11 {
                    1 if self.is_acknowledging => self.acknowledge(PUBACK << 4, after_topic),
                    2 if self.is_acknowledging => self.acknowledge(PUBREC << 4, after_topic),
                    _ => {}
                }
            }
            PUBREC if reason_of_ack.iter().all(|code| *code < FAILURE) => {
                self.acknowledge(PUBREL << 4 | 0b10, body);
            }
            PUBREL => self.acknowledge(PUBCOMP << 4, body),
            PUBACK | PUBREC | PUBCOMP | PINGRESP => self.complete(reason_of_ack),
            SUBACK => {
                let (properties, size) = variable_integer(&body[2..]).unwrap();
                self.complete(&body[2 + size + properties..]);
            }
            DISCONNECT => self.traffic.rejections.update(|count| count + 1),
            other => panic!("the node sent a packet of type {other}"),
        }
    }

    fn complete(&mut self, reason_codes: &[u8]) {
        self.pending -= 1;
        let rejected = reason_codes.iter().filter(|code| **code >= FAILURE).count();
        self.traffic.rejections.update(|count| count + rejected);
    }

    /// Responds to the packet whose ID is at the start of `packet_id`.
    fn acknowledge(&mut self, first_byte: u8, packet_id: &[u8]) {
        let packet = [first_byte, 2, packet_id[0], packet_id[1]];
        self.output.extend_from_slice(&packet);
    }
}
