//! Bytes of what a shard logs, answers and stores, and back: the only place that sees both the
//! types of this crate and the messages of `proto/state.proto`.
//!
//! Invariants:
//! - Equal values give equal bytes, on every node: replicas compare their states byte by byte.
//! - `decode(encode(x)) == x` for every value. For a [`StateKey`](crate::model::state::StateKey) also
//!   the order is kept, see [`encode_key`].
//! - Decoding takes any bytes: it never panics, and what it returns has been checked by the types
//!   of `codec`. Its memory is bounded by the length of its input, times a small constant (the
//!   size of the largest repeated struct): callers bound the input.
//! - Decoding [`Bytes`] copies neither topics nor payloads: they are slices of the input and pin
//!   it. Client ids and the filters of `Subscribe` and `Unsubscribe`, which are kept for long, are
//!   copied.
//!
//! | file | converts |
//! |---|---|
//! | `batch`, `command`, `answers` | what is in the Raft log, and what comes back to the proposer |
//! | `outbox`, `retained` | parts of commands |
//! | `key`, `record` | the rows of the state tables |
//! | `message`, `session_parts` | the vocabulary of `codec` and of `session` |
//! | `field` | numbers and names, with their checks |
//! | `proto` | the generated messages |

mod batch;
mod command;
mod field;
mod import;
mod key;
mod members;
mod message;
mod outbox;
pub mod proto;
mod record;
mod responses;
mod retained;
mod session_parts;
mod settings;

#[cfg(test)]
mod tests;

use bytes::Bytes;
use prost::Message;

pub use batch::{BATCH_FORMAT, decode_batch, encode_batch};
pub use command::{decode_command, encode_command};
pub use key::{BODIES_FROM, body_key, decode_key, encode_key};
pub use message::{decode_message, encode_message, message_from_proto, message_to_proto};
pub use record::{decode_body, decode_record, encode_record};
pub use responses::{decode_answers, encode_answers};

/// Why bytes are not what they should be. A peer of another version, a corrupt one, or a bug.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodingError {
    /// The frame itself is broken.
    #[error("not an encoded {message}: {source}")]
    Frame {
        /// Name of the protobuf message in `state.proto`.
        message: &'static str,
        /// Error that the protobuf decoder reported.
        source: prost::DecodeError,
    },
    /// The entry was written by a newer version.
    #[error(
        "batch format {format} is newer than {newest}, the newest this version reads: upgrade this node"
    )]
    BatchFormatNewer {
        /// Batch format of the entry.
        format: u32,
        /// Newest batch format that this version reads.
        newest: u32,
    },
    /// A field that is always written is absent, or is of a kind that only newer versions know.
    #[error("{field} is missing, or of a kind that this version does not know")]
    Missing {
        /// Name of the missing field, for example `Batch.proposer`.
        field: &'static str,
    },
    /// A number has no meaning.
    #[error("{field} is {value}, which has no meaning there")]
    NumberInvalid {
        /// Name of the field that holds the number.
        field: &'static str,
        /// The number that was found.
        value: u64,
    },
    /// Data is longer than MQTT can carry.
    #[error("{field} has {bytes} bytes, at most {bytes_max} are legal")]
    TooLong {
        /// Name of the field that is too long.
        field: &'static str,
        /// Length of the data, in bytes.
        bytes: usize,
        /// Greatest length that MQTT allows, in bytes.
        bytes_max: usize,
    },
    /// A text breaks a rule of MQTT.
    #[error("{field}: {source}")]
    Text {
        /// Name of the field that holds the text.
        field: &'static str,
        /// The rule of MQTT that the text breaks.
        source: codec::DecodeError,
    },
    /// Packet ids are stored in ascending order, each once.
    #[error("{field} is not in ascending order")]
    NotAscending {
        /// Name of the field that holds the packet ids.
        field: &'static str,
    },
    /// No key begins like this, in this version.
    #[error("key of unknown kind {kind:#04x}")]
    KeyKindUnknown {
        /// First byte of the key, which tells its kind.
        kind: u8,
    },
    /// The key is cut off.
    #[error("key ends within its {field}")]
    KeyTruncated {
        /// Name of the field within which the key ends.
        field: &'static str,
    },
    /// The key goes on after its last field.
    #[error("key has {bytes} bytes too many")]
    KeyTrailing {
        /// Number of bytes after the last field.
        bytes: usize,
    },
}

/// `message` as bytes, in one allocation of the exact size.
fn to_bytes(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Reads the message called `name`; its `bytes` fields are slices of `bytes`.
fn from_bytes<M: Message + Default>(name: &'static str, bytes: Bytes) -> Result<M, EncodingError> {
    M::decode(bytes).map_err(|source| EncodingError::Frame {
        message: name,
        source,
    })
}
