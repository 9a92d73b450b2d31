//! Pagination cursors. They are opaque to clients, so that their format can change.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::problem::Problem;

/// Encodes a position as a cursor.
pub(super) fn encode<T: Serialize>(position: &T) -> Option<String> {
    let json = serde_json::to_vec(position).ok()?;
    Some(URL_SAFE_NO_PAD.encode(json))
}

/// Decodes a cursor that [`encode`] produced.
pub(super) fn decode<T: DeserializeOwned>(cursor: Option<&str>) -> Result<Option<T>, Problem> {
    let Some(cursor) = cursor else {
        return Ok(None);
    };
    let position = URL_SAFE_NO_PAD
        .decode(cursor)
        .ok()
        .and_then(|json| serde_json::from_slice(&json).ok());
    position.map(Some).ok_or_else(|| {
        Problem::bad_request("invalid cursor: use the next_cursor of the previous page")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_round_trips_and_anything_else_is_rejected() {
        let position = ("größer/als".to_owned(), 7_u64);
        let cursor = encode(&position).unwrap();
        assert_eq!(decode(Some(&cursor)).unwrap(), Some(position));
        assert_eq!(decode::<(String, u64)>(None).unwrap(), None);
        let truncated: String = cursor.chars().skip(1).collect();
        for invalid in ["", "x", "e30", "%", truncated.as_str()] {
            assert!(decode::<(String, u64)>(Some(invalid)).is_err(), "{invalid}");
        }
    }
}
