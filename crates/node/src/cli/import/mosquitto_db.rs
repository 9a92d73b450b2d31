//! Reads retained messages and sessions from mosquitto.db: formats 5 and 6 (Mosquitto 1.6 to 2).
//!
//! The file is a sequence of chunks. Lengths are big-endian. IDs and timestamps are in the byte
//! order of the machine that wrote them, and are read as little-endian.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use codec::{
    DecodeError, Decoder, Limits, Message, Packet, ProtocolVersion, Publish, Qos, TopicName,
};

use crate::api::sessions::NewSubscription;

const MAGIC: &[u8] = b"\x00\xB5\x00mosquitto db";
const VERSIONS: [u32; 2] = [5, 6];

const MESSAGE: u32 = 2;
const QUEUED: u32 = 3;
const RETAINED: u32 = 4;
const SUBSCRIPTION: u32 = 5;
const CLIENT: u32 = 6;

/// The direction of a queued message from the broker to the client.
const OUTGOING: u8 = 1;
/// The states of a QoS 2 message after PUBREC, when the client has received it.
const RECEIVED: [u8; 2] = [6, 9];
/// The state of a QoS 2 message that was sent but not acknowledged.
const SENT: u8 = 5;

/// Why a mosquitto.db file cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DatabaseError {
    #[error("not a Mosquitto persistence file")]
    NotADatabase,
    #[error(
        "unsupported format version {0}: expected 5 or 6; start and stop Mosquitto 2 once to \
         convert the file"
    )]
    UnsupportedVersion(u32),
    #[error("the file is truncated")]
    Truncated,
    #[error("invalid string: {0}")]
    InvalidString(#[from] std::str::Utf8Error),
    #[error("invalid topic name {topic:?}: {source}")]
    InvalidTopic { topic: String, source: DecodeError },
    #[error("a message has the invalid QoS {0}")]
    InvalidQos(u8),
    #[error("a message has invalid properties")]
    InvalidProperties,
}

/// The contents of a mosquitto.db file.
#[derive(Debug, Default)]
pub(super) struct Database {
    pub(super) retained: Vec<Message>,
    /// The sessions that have not expired, by client ID.
    pub(super) sessions: BTreeMap<String, Session>,
    /// The messages that have not expired, by ID.
    messages: BTreeMap<[u8; 8], Message>,
}

/// The persistent session of one client.
#[derive(Debug, Default)]
pub(super) struct Session {
    pub(super) user: Option<String>,
    /// `None` if Mosquitto has set no expiry time.
    pub(super) expires_in_s: Option<u32>,
    pub(super) subscriptions: Vec<NewSubscription>,
    /// Messages of QoS 1 and 2, oldest first, each with its Subscription Identifiers.
    pub(super) queue: Vec<(Message, Vec<u32>)>,
    /// The number of incomplete QoS 2 handshakes, in either direction.
    pub(super) open_handshakes: usize,
}

/// Parses the contents of a mosquitto.db file.
///
/// # Errors
/// The file is not a Mosquitto database, has an unsupported version, or is corrupt.
pub(super) fn read(file: &[u8]) -> Result<Database, DatabaseError> {
    let rest = file
        .strip_prefix(MAGIC)
        .ok_or(DatabaseError::NotADatabase)?;
    let mut rest = Fields(rest);
    // Skip the checksum, which is unused.
    rest.take::<4>()?;
    let version = rest.u32()?;
    if !VERSIONS.contains(&version) {
        return Err(DatabaseError::UnsupportedVersion(version));
    }
    let mut database = Database::default();
    // Messages and clients precede the chunks that refer to them.
    while !rest.0.is_empty() {
        let kind = rest.u32()?;
        let length = usize::try_from(rest.u32()?).unwrap_or(usize::MAX);
        let mut chunk = Fields(rest.bytes(length)?);
        match kind {
            MESSAGE => database.message(chunk)?,
            CLIENT => database.client(chunk, version)?,
            QUEUED => database.queued(chunk)?,
            SUBSCRIPTION => database.subscription(chunk)?,
            RETAINED => {
                let message = database.messages.get(&chunk.take::<8>()?);
                database.retained.extend(message.cloned());
            }
            _ => {}
        }
    }
    Ok(database)
}

impl Database {
    fn message(&mut self, mut chunk: Fields<'_>) -> Result<(), DatabaseError> {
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
        // Skip expired messages and Mosquitto's own statistics.
        if left_s == Some(0) || topic.starts_with("$SYS/") {
            return Ok(());
        }
        let mut properties = chunk.properties()?.properties;
        properties.message_expiry_interval = left_s;
        let message = Message {
            topic: TopicName::try_from(topic).map_err(|source| DatabaseError::InvalidTopic {
                topic: topic.to_owned(),
                source,
            })?,
            payload,
            qos: qos_of(qos)?,
            retain: true,
            properties,
        };
        self.messages.insert(id, message);
        Ok(())
    }

    fn client(&mut self, mut chunk: Fields<'_>, version: u32) -> Result<(), DatabaseError> {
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

    fn queued(&mut self, mut chunk: Fields<'_>) -> Result<(), DatabaseError> {
        let message = self.messages.get(&chunk.take::<8>()?);
        let [_packet_id, id] = [chunk.u16()?, chunk.u16()?];
        let [qos, state, retain_and_dup, direction] = chunk.take::<4>()?;
        let (Some(session), Some(message)) = (self.sessions.get_mut(chunk.text(id)?), message)
        else {
            return Ok(());
        };
        let is_undelivered = direction == OUTGOING && !RECEIVED.contains(&state);
        session.open_handshakes += usize::from(!is_undelivered || state == SENT);
        if is_undelivered && qos > 0 {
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

    fn subscription(&mut self, mut chunk: Fields<'_>) -> Result<(), DatabaseError> {
        let identifier = chunk.u32()?;
        let [id, filter] = [chunk.u16()?, chunk.u16()?];
        // `options` has the layout of the Subscription Options byte in SUBSCRIBE.
        let [qos, options, _, _] = chunk.take::<4>()?;
        if let Some(session) = self.sessions.get_mut(chunk.text(id)?) {
            session.subscriptions.push(NewSubscription {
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

fn qos_of(number: u8) -> Result<Qos, DatabaseError> {
    Qos::try_from(number).map_err(|_error| DatabaseError::InvalidQos(number))
}

/// A cursor over the unread bytes of a file or chunk.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn bytes(&mut self, count: usize) -> Result<&'a [u8], DatabaseError> {
        let (taken, rest) = self
            .0
            .split_at_checked(count)
            .ok_or(DatabaseError::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], DatabaseError> {
        let taken = self.bytes(N)?;
        taken.try_into().map_err(|_error| DatabaseError::Truncated)
    }

    fn u32(&mut self) -> Result<u32, DatabaseError> {
        self.take().map(u32::from_be_bytes)
    }

    fn u16(&mut self) -> Result<u16, DatabaseError> {
        self.take().map(u16::from_be_bytes)
    }

    fn text(&mut self, length: u16) -> Result<&'a str, DatabaseError> {
        Ok(str::from_utf8(self.bytes(length.into())?)?)
    }

    /// Reads a Unix time, and returns the seconds until then; `None` for 0, which means never.
    fn seconds_left(&mut self) -> Result<Option<u32>, DatabaseError> {
        let at = u64::from_le_bytes(self.take()?);
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let left = at.saturating_sub(now.map_or(0, |now| now.as_secs()));
        Ok((at > 0).then(|| u32::try_from(left).unwrap_or(u32::MAX)))
    }

    /// Parses the rest of a chunk, which is empty or holds properties in wire format. They are
    /// wrapped in a PUBLISH so that the codec can decode them.
    fn properties(self) -> Result<Publish, DatabaseError> {
        const TOPIC: &[u8] = b"\x00\x01t";
        let properties = if self.0.is_empty() { &[0] } else { self.0 };
        let mut packet = BytesMut::from(&b"\x30"[..]);
        // MQTT's Remaining Length is protobuf's varint.
        prost::encode_length_delimiter(TOPIC.len() + properties.len(), &mut packet)
            .map_err(|_error| DatabaseError::InvalidProperties)?;
        packet.extend_from_slice(TOPIC);
        packet.extend_from_slice(properties);
        match Decoder::from_server(ProtocolVersion::V5, Limits::default()).decode(&mut packet) {
            Ok(Some(Packet::Publish(publish))) => Ok(publish),
            Ok(_) | Err(_) => Err(DatabaseError::InvalidProperties),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &[u8] = include_bytes!("../../../../../tests/fixtures/mosquitto.db");

    #[test]
    fn retained_messages_keep_their_properties() {
        let database = read(FILE).unwrap();
        let (name, value) = &database.retained[0].properties.user_properties[0];
        assert_eq!((name.as_str(), value.as_str()), ("k", "v"));
    }

    #[test]
    fn a_file_that_ends_within_a_chunk_is_rejected() {
        let whole = (0..=FILE.len()).filter(|end| read(&FILE[..*end]).is_ok());
        assert_eq!(whole.count(), 10, "the header, and nine chunks");
    }
}
