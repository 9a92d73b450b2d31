//! Conversion and validation of the numbers and names that many messages share.

use bytes::Bytes;
use codec::{ClientId, PacketId, ReasonCode, Utf8};

use super::{EncodingError, proto};
use crate::model::ids::{ConnectionId, Epoch, Holder, Incarnation, NodeId, ShardId};

/// Unwraps a required field.
pub(super) fn present<T>(field: &'static str, value: Option<T>) -> Result<T, EncodingError> {
    value.ok_or(EncodingError::Missing { field })
}

/// Converts a protobuf integer to a narrower type.
pub(super) fn narrow<T: TryFrom<u32>>(field: &'static str, value: u32) -> Result<T, EncodingError> {
    T::try_from(value).ok().ok_or_else(|| invalid(field, value))
}

/// Returns the error for an invalid number.
pub(super) fn invalid(field: &'static str, value: impl Into<u64>) -> EncodingError {
    EncodingError::NumberInvalid {
        field,
        value: value.into(),
    }
}

/// Adds the field name to a string validation error.
pub(super) fn text_error(field: &'static str) -> impl FnOnce(codec::DecodeError) -> EncodingError {
    move |source| EncodingError::Text { field, source }
}

pub(super) fn client_id_to_proto(client_id: &ClientId) -> Bytes {
    Bytes::copy_from_slice(client_id.as_str().as_bytes())
}

pub(super) fn client_id_from_proto(
    field: &'static str,
    bytes: &[u8],
) -> Result<ClientId, EncodingError> {
    let text = std::str::from_utf8(bytes).map_err(|error| EncodingError::Text {
        field,
        source: codec::DecodeError::StringNotUtf8 {
            valid_up_to: error.valid_up_to(),
        },
    })?;
    ClientId::new(text).map_err(text_error(field))
}

pub(super) fn utf8_from_proto(field: &'static str, bytes: Bytes) -> Result<Utf8, EncodingError> {
    Utf8::try_from(bytes).map_err(text_error(field))
}

/// Decodes a session's owner. Copies it, so that the session does not keep the input alive.
pub(super) fn owner_from_proto(
    field: &'static str,
    bytes: Option<Bytes>,
) -> Result<Option<Utf8>, EncodingError> {
    let owner = bytes.map(|bytes| utf8_from_proto(field, bytes));
    Ok(owner.transpose()?.map(|owner| owner.detached()))
}

pub(super) fn packet_id_from_proto(
    field: &'static str,
    value: u32,
) -> Result<PacketId, EncodingError> {
    PacketId::new(narrow(field, value)?).ok_or_else(|| invalid(field, value))
}

pub(super) fn reason_code_from_proto(
    field: &'static str,
    value: u32,
) -> Result<ReasonCode, EncodingError> {
    let code: u8 = narrow(field, value)?;
    ReasonCode::try_from(code).map_err(|code| invalid(field, code))
}

pub(super) fn node_from_proto(field: &'static str, value: u32) -> Result<NodeId, EncodingError> {
    Ok(NodeId(narrow(field, value)?))
}

pub(super) fn shard_from_proto(field: &'static str, value: u32) -> Result<ShardId, EncodingError> {
    Ok(ShardId(narrow(field, value)?))
}

pub(super) fn node_incarnation_to_proto(
    node: NodeId,
    incarnation: Incarnation,
) -> proto::NodeIncarnation {
    proto::NodeIncarnation {
        node: node.0.into(),
        incarnation: incarnation.0,
    }
}

pub(super) fn node_incarnation_from_proto(
    known: proto::NodeIncarnation,
) -> Result<(NodeId, Incarnation), EncodingError> {
    Ok((
        node_from_proto("NodeIncarnation.node", known.node)?,
        Incarnation(known.incarnation),
    ))
}

pub(super) fn holder_to_proto(holder: Holder) -> proto::Holder {
    proto::Holder {
        node: holder.node.0.into(),
        incarnation: holder.incarnation.0,
        connection: holder.connection.0,
    }
}

pub(super) fn holder_from_proto(holder: proto::Holder) -> Result<Holder, EncodingError> {
    Ok(Holder {
        node: node_from_proto("Holder.node", holder.node)?,
        incarnation: Incarnation(holder.incarnation),
        connection: ConnectionId(holder.connection),
    })
}

pub(super) fn client_epoch_to_proto(client_id: &ClientId, epoch: Epoch) -> proto::ClientEpoch {
    proto::ClientEpoch {
        client_id: client_id_to_proto(client_id),
        epoch: epoch.0,
    }
}

pub(super) fn client_epoch_from_proto(
    client: &proto::ClientEpoch,
) -> Result<(ClientId, Epoch), EncodingError> {
    Ok((
        client_id_from_proto("ClientEpoch.client_id", &client.client_id)?,
        Epoch(client.epoch),
    ))
}
