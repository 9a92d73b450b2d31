//! The MQTT types and wire format, versions 3.1, 3.1.1 and 5.0.
//!
//! Pure: no sockets, clock or session state.
//!
//! - Decoding: [`Decoder::decode`] consumes one packet at a time from a read buffer, and validates
//!   everything that depends only on the packet, its sender and the version. Checks that depend on
//!   the session (aliases above the maximum, quotas, identifiers in use) are left to the caller.
//! - Encoding: [`encode`] for any packet; [`encode_publish`] for a message to a subscriber.
//! - Errors: each [`DecodeError`] provides its Reason Code and the statement that is violated.
//!
//! Invariants:
//! - **Any input yields a packet or an error, never a panic.**
//! - **Nothing is allocated for bytes that have not arrived**, and all allocations are bounded by
//!   [`Limits`].
//! - **Strings and payloads borrow from the read buffer**; long-lived values must be `detached`
//!   first.
//! - One packet model for all versions: fields that a version lacks are absent after decoding and
//!   omitted in encoding.
//!
//! ```
//! use bytes::BytesMut;
//! use codec::{Decoder, Limits, Packet, ProtocolVersion};
//!
//! let mut decoder = Decoder::from_client(Limits::default());
//! let mut buffer = BytesMut::from(&b"\x10\x0D\x00\x04MQTT\x04\x02\x00\x3C\x00"[..]);
//! assert_eq!(decoder.decode(&mut buffer), Ok(None));
//! buffer.extend_from_slice(b"\x01a");
//! let Ok(Some(Packet::Connect(connect))) = decoder.decode(&mut buffer) else {
//!     panic!("the CONNECT is complete");
//! };
//! assert_eq!(connect.client_id.as_str(), "a");
//! assert_eq!(decoder.version(), Some(ProtocolVersion::V311));
//! ```

mod client_id;
mod decode;
mod encode;
mod error;
mod message;
mod packet;
mod packet_id;
mod peek;
mod primitive;
mod property;
mod qos;
mod reason_code;
mod time;
mod topic;

pub use client_id::ClientId;
pub use decode::{Decoder, Limits};
pub use encode::{
    PublishHeader, TopicForm, encode, encode_publish, encode_publish_head,
    encode_publish_head_with_ranges, encoded_len, encoded_publish_len,
};
pub use error::{DecodeError, EncodeError};
pub use message::{Message, MessageProperties, PayloadFormat};
pub use packet::{
    Ack, Auth, Connack, Connect, Disconnect, Packet, PacketType, ProtocolVersion, Publish,
    RetainHandling, Sender, Suback, Subscribe, Subscription, SubscriptionIdentifier,
    SubscriptionOptions, Unsuback, Unsubscribe, Will,
};
pub use packet_id::PacketId;
pub use peek::Peek;
pub use primitive::Utf8;
pub use property::PropertyId;
pub use qos::Qos;
pub use reason_code::ReasonCode;
pub use time::Timestamp;
pub use topic::{ShareName, TopicFilter, TopicName};
