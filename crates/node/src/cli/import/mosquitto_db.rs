//! What mosquitto.db has: retained messages and sessions. Format 5 and 6, of mosquitto 1.6 to 2.
//!
//! The file is a list of chunks. Lengths are big-endian; ids and times are as the writing machine had
//! them in memory, and are read as little-endian.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use codec::{Decoder, Limits, Message, Packet, ProtocolVersion, Publish, Qos, TopicName};
use serde::Serialize;

const MAGIC: &[u8] = b"\x00\xB5\x00mosquitto db";
const VERSIONS: [u32; 2] = [5, 6];

const MESSAGE: u32 = 2;
const QUEUED: u32 = 3;
const RETAINED: u32 = 4;
const SUBSCRIPTION: u32 = 5;
const CLIENT: u32 = 6;

/// Direction of a queued message that goes to its client.
const OUTGOING: u8 = 1;
/// States of a QoS 2 message whose PUBREC has come: the client has it.
const RECEIVED: [u8; 2] = [6, 9];
/// State of a QoS 2 message that was sent and not answered.
const SENT: u8 = 5;

/// What a stopped mosquitto has left.
#[derive(Debug, Default)]
pub(super) struct Stored {
    pub(super) retained: Vec<Message>,
    /// The sessions that have not expired, by client id.
    pub(super) sessions: BTreeMap<String, Session>,
    /// Every message by its id, without those that have expired.
    messages: BTreeMap<[u8; 8], Message>,
}

/// The persistent session of one client.
#[derive(Debug, Default)]
pub(super) struct Session {
    pub(super) user: Option<String>,
    /// `None`: mosquitto has set it no end.
    pub(super) expires_in_s: Option<u32>,
    pub(super) subscriptions: Vec<Subscription>,
    /// Messages of QoS 1 and 2, oldest first, each with its Subscription Identifiers.
    pub(super) queue: Vec<(Message, Vec<u32>)>,
    /// QoS 2 handshakes that had begun and not ended, in either direction.
    pub(super) open_handshakes: usize,
}

/// A subscription, with the names that `PUT /sessions/{id}` takes.
#[derive(Debug, Serialize)]
pub(super) struct Subscription {
    filter: String,
    qos: u8,
    no_local: bool,
    retain_as_published: bool,
    identifier: Option<u32>,
}

/// Reads the whole file.
///
/// # Errors
/// It is another file, of another version, or damaged.
pub(super) fn read(file: &[u8]) -> Result<Stored, String> {
    let rest = file.strip_prefix(MAGIC).ok_or("this is no mosquitto.db")?;
    let mut rest = Fields(rest);
    // A checksum that is not used.
    rest.take::<4>()?;
    let version = rest.u32()?;
    if !VERSIONS.contains(&version) {
        return Err(format!(
            "its format is {version}, and 5 and 6 are known: start mosquitto 2 with it once"
        ));
    }
    let mut stored = Stored::default();
    // Messages and clients stand before the chunks that name them.
    while !rest.0.is_empty() {
        let kind = rest.u32()?;
        let length = usize::try_from(rest.u32()?).unwrap_or(usize::MAX);
        let mut chunk = Fields(rest.bytes(length)?);
        match kind {
            MESSAGE => stored.message(chunk)?,
            CLIENT => stored.client(chunk, version)?,
            QUEUED => stored.queued(chunk)?,
            SUBSCRIPTION => stored.subscription(chunk)?,
            RETAINED => {
                let message = stored.messages.get(&chunk.take::<8>()?);
                stored.retained.extend(message.cloned());
            }
            _ => {}
        }
    }
    Ok(stored)
}

impl Stored {
    fn message(&mut self, mut chunk: Fields<'_>) -> Result<(), String> {
        let id = chunk.take::<8>()?;
        let left_s = chunk.seconds_left()?;
        let payload = usize::try_from(chunk.u32()?).unwrap_or(usize::MAX);
        let _packet_id = chunk.u16()?;
        let [source_id, source_user, topic] = [chunk.u16()?, chunk.u16()?, chunk.u16()?];
        let _port = chunk.u16()?;
        let [qos, _retain] = chunk.take::<2>()?;
        chunk.bytes(usize::from(source_id) + usize::from(source_user))?;
        let topic = chunk.text(topic)?;
        let payload = Bytes::copy_from_slice(chunk.bytes(payload)?);
        // What mosquitto says about itself is of no use here.
        if left_s == Some(0) || topic.starts_with("$SYS/") {
            return Ok(());
        }
        let mut properties = chunk.properties()?.properties;
        properties.message_expiry_interval = left_s;
        let message = Message {
            topic: TopicName::try_from(topic).map_err(|error| format!("{topic:?}: {error}"))?,
            payload,
            qos: qos_of(qos)?,
            retain: true,
            properties,
        };
        self.messages.insert(id, message);
        Ok(())
    }

    fn client(&mut self, mut chunk: Fields<'_>, version: u32) -> Result<(), String> {
        let expires_in_s = chunk.seconds_left()?;
        let _interval_and_packet_id = chunk.take::<6>()?;
        let id = chunk.u16()?;
        let user = match version {
            5 => 0,
            _ => chunk.u16().and_then(|_port| chunk.u16())?,
        };
        // The padding before the names depends on the machine.
        chunk.bytes(
            chunk
                .0
                .len()
                .saturating_sub(usize::from(id) + usize::from(user)),
        )?;
        let (id, user) = (chunk.text(id)?, chunk.text(user)?);
        let session = Session {
            user: (!user.is_empty()).then(|| user.to_owned()),
            expires_in_s,
            ..Session::default()
        };
        if expires_in_s != Some(0) {
            self.sessions.insert(id.to_owned(), session);
        }
        Ok(())
    }

    fn queued(&mut self, mut chunk: Fields<'_>) -> Result<(), String> {
        let message = self.messages.get(&chunk.take::<8>()?);
        let [_packet_id, id] = [chunk.u16()?, chunk.u16()?];
        let [qos, state, retain_and_dup, direction] = chunk.take::<4>()?;
        let (Some(session), Some(message)) = (self.sessions.get_mut(chunk.text(id)?), message)
        else {
            return Ok(());
        };
        let is_owed = direction == OUTGOING && !RECEIVED.contains(&state);
        session.open_handshakes += usize::from(!is_owed || state == SENT);
        if is_owed && qos > 0 {
            let message = Message {
                qos: qos_of(qos)?,
                retain: retain_and_dup >> 4 != 0,
                ..message.clone()
            };
            let identifiers = chunk.properties()?.subscription_identifiers;
            let identifiers = identifiers.iter().map(|identifier| identifier.get());
            session.queue.push((message, identifiers.collect()));
        }
        Ok(())
    }

    fn subscription(&mut self, mut chunk: Fields<'_>) -> Result<(), String> {
        let identifier = chunk.u32()?;
        let [id, filter] = [chunk.u16()?, chunk.u16()?];
        // The options are the byte of SUBSCRIBE.
        let [qos, options, _, _] = chunk.take::<4>()?;
        if let Some(session) = self.sessions.get_mut(chunk.text(id)?) {
            session.subscriptions.push(Subscription {
                filter: chunk.text(filter)?.to_owned(),
                qos,
                no_local: options & 0x04 != 0,
                retain_as_published: options & 0x08 != 0,
                identifier: (identifier > 0).then_some(identifier),
            });
        }
        Ok(())
    }
}

fn qos_of(number: u8) -> Result<Qos, String> {
    Qos::try_from(number).map_err(|_error| format!("a message has QoS {number}"))
}

/// What is left of a file, taken field by field.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn bytes(&mut self, count: usize) -> Result<&'a [u8], String> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or("it ends too early")?;
        self.0 = rest;
        Ok(taken)
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], String> {
        let taken = self.bytes(N)?;
        taken
            .try_into()
            .map_err(|_error| "it ends too early".to_owned())
    }

    fn u32(&mut self) -> Result<u32, String> {
        self.take().map(u32::from_be_bytes)
    }

    fn u16(&mut self) -> Result<u16, String> {
        self.take().map(u16::from_be_bytes)
    }

    fn text(&mut self, length: u16) -> Result<&'a str, String> {
        str::from_utf8(self.bytes(length.into())?).map_err(|error| error.to_string())
    }

    /// Takes a Unix time, and returns the seconds until then; `None` for 0, which means never.
    fn seconds_left(&mut self) -> Result<Option<u32>, String> {
        let at = u64::from_le_bytes(self.take()?);
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let left = at.saturating_sub(now.map_or(0, |now| now.as_secs()));
        Ok((at > 0).then(|| u32::try_from(left).unwrap_or(u32::MAX)))
    }

    /// The rest of a chunk is properties as on the wire, or nothing. The codec reads them as those of a
    /// PUBLISH.
    fn properties(self) -> Result<Publish, String> {
        const TOPIC: &[u8] = b"\x00\x01t";
        let properties = if self.0.is_empty() { &[0] } else { self.0 };
        let mut packet = BytesMut::from(&b"\x30"[..]);
        // MQTT's Remaining Length is protobuf's varint.
        prost::encode_length_delimiter(TOPIC.len() + properties.len(), &mut packet)
            .map_err(|error| error.to_string())?;
        packet.extend_from_slice(TOPIC);
        packet.extend_from_slice(properties);
        match Decoder::from_server(ProtocolVersion::V5, Limits::default()).decode(&mut packet) {
            Ok(Some(Packet::Publish(publish))) => Ok(publish),
            Ok(_) | Err(_) => Err("the properties of a message are damaged".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &[u8] = include_bytes!("../../../../../tests/fixtures/mosquitto.db");

    #[test]
    fn retained_messages_keep_their_properties() {
        let stored = read(FILE).unwrap();
        let (name, value) = &stored.retained[0].properties.user_properties[0];
        assert_eq!((name.as_str(), value.as_str()), ("k", "v"));
    }

    #[test]
    fn a_file_that_ends_within_a_chunk_is_refused() {
        let whole = (0..=FILE.len()).filter(|end| read(&FILE[..*end]).is_ok());
        assert_eq!(whole.count(), 10, "the head, and nine chunks");
    }
}
