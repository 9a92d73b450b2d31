//! PURE. Reads the wrapped rows of a backup.
//!
//! Release 0.3.0 stores each row of a kind that cluster version 7 lacks under one reserved key, with the
//! row's own key inside the value.

use bytes::Bytes;

use super::key::WRAPPED_KEY;
use super::{EncodingError, from_bytes, proto};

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
    use prost::Message;

    use super::*;

    #[test]
    fn only_a_wrapped_row_is_replaced() {
        let (key, value) = (Bytes::from("key"), Bytes::from("value"));
        let row = Ok((key.clone(), value.clone()));
        assert_eq!(unwrap_row(key.clone(), value.clone()), row);
        let wrapped = proto::WrappedRow { key, value }.encode_to_vec();
        assert_eq!(unwrap_row(WRAPPED_KEY.into(), wrapped.into()), row);
    }
}
