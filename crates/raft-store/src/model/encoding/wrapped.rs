//! PURE. Wraps the newer kinds of rows in a backup, from cluster version 9 on.
//!
//! The CLI of release `031b394` deletes a backup in which it cannot decode every row. It reads a wrapped row
//! as the packet IDs of a session that does not exist. It therefore stores the backup, but no earlier
//! release restores it without those rows.

use prost::Message;

use super::key::{WRAPPED_KEY, is_after_version_7};
use super::{EncodingError, from_bytes, proto};
use bytes::Bytes;

/// Returns the key and value under which a backup has a row, if they differ from its own.
#[must_use]
pub fn wrap_row(key: &[u8], value: &[u8]) -> Option<(&'static [u8], Vec<u8>)> {
    if !is_after_version_7(key) {
        return None;
    }
    let row = proto::WrappedRow {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
    };
    Some((WRAPPED_KEY, row.encode_to_vec()))
}

/// Returns the row that a row of a backup stands for.
///
/// # Errors
/// The row is wrapped, and malformed.
pub fn unwrap_row(key: Bytes, value: Bytes) -> Result<(Bytes, Bytes), EncodingError> {
    if key != WRAPPED_KEY {
        return Ok((key, value));
    }
    let row: proto::WrappedRow = from_bytes("WrappedRow", value)?;
    Ok((row.key, row.value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::encoding::{decode_key, decode_record, encode_key};
    use crate::model::lending::LendingKey;
    use crate::model::state::{StateKey, StateRecord};

    #[test]
    fn a_wrapped_row_also_decodes_as_an_older_kind() {
        assert_eq!(wrap_row(&encode_key(&StateKey::Counters), b"value"), None);
        let own_key = encode_key(&StateKey::Lending(LendingKey::Status));
        let (key, value) = wrap_row(&own_key, b"value").unwrap();
        let record = decode_record(&decode_key(key).unwrap(), value.clone().into());
        assert!(matches!(record, Ok(StateRecord::Inbound(_))), "{record:?}");
        let unwrapped = unwrap_row(key.into(), value.into()).unwrap();
        assert_eq!(unwrapped, (own_key.into(), "value".into()));
    }
}
