//! Pagination cursors. They are opaque to clients, so that their format can change.
//!
//! A cursor normally contains its position, so any node accepts it. A position with very long names
//! would not fit into a URL: the node keeps it in memory, and the cursor is its digest.

use std::num::NonZeroUsize;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lru::LruCache;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};

use super::problem::Problem;

/// The maximum size of a position inside a cursor, which is a third longer.
const INLINE_BYTES_MAX: usize = 4_500;
/// The total size of the kept positions. Beyond it, the least recently used ones are discarded.
const KEPT_BYTES_MAX: usize = 8 << 20;
/// More positions than [`KEPT_BYTES_MAX`] can hold, so that only their size evicts them.
const KEPT_MAX: NonZeroUsize = NonZeroUsize::MIN.saturating_add(KEPT_BYTES_MAX / INLINE_BYTES_MAX);
/// Starts the cursor of a kept position. It is not in the alphabet of Base64.
const KEPT_PREFIX: char = '~';

static KEPT: LazyLock<Mutex<Kept>> = LazyLock::new(|| Mutex::new(Kept::new()));

/// Long positions as JSON, by cursor.
struct Kept {
    positions: LruCache<String, Vec<u8>>,
    bytes: usize,
}

impl Kept {
    fn new() -> Self {
        Self {
            positions: LruCache::new(KEPT_MAX),
            bytes: 0,
        }
    }

    fn insert(&mut self, cursor: String, json: Vec<u8>) {
        self.bytes += json.len();
        self.bytes -= self
            .positions
            .put(cursor, json)
            .map_or(0, |same| same.len());
        while self.bytes > KEPT_BYTES_MAX
            && let Some((_, oldest)) = self.positions.pop_lru()
        {
            self.bytes -= oldest.len();
        }
    }
}

/// Encodes a position as a cursor.
pub(super) fn encode<T: Serialize>(position: &T) -> Option<String> {
    let mut json = serde_json::to_vec(position).ok()?;
    if json.len() <= INLINE_BYTES_MAX {
        return Some(URL_SAFE_NO_PAD.encode(json));
    }
    let cursor = format!(
        "{KEPT_PREFIX}{}",
        URL_SAFE_NO_PAD.encode(Sha256::digest(&json))
    );
    json.shrink_to_fit();
    KEPT.lock().insert(cursor.clone(), json);
    Some(cursor)
}

/// Decodes a cursor that [`encode`] produced.
pub(super) fn decode<T: DeserializeOwned>(cursor: Option<&str>) -> Result<Option<T>, Problem> {
    let Some(cursor) = cursor else {
        return Ok(None);
    };
    let json = if cursor.starts_with(KEPT_PREFIX) {
        KEPT.lock().positions.get(cursor).cloned().ok_or_else(|| {
            Problem::bad_request(
                "invalid cursor: it follows a very long name, so only the node that returned it \
                 accepts it, for a limited time; use that node, or start the list again",
            )
        })?
    } else {
        URL_SAFE_NO_PAD.decode(cursor).unwrap_or_default()
    };
    serde_json::from_slice(&json).map(Some).map_err(|_json| {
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
        for invalid in ["", "x", "e30", "%", "~x", truncated.as_str()] {
            assert!(decode::<(String, u64)>(Some(invalid)).is_err(), "{invalid}");
        }
    }

    #[test]
    fn the_cursor_of_a_long_position_is_short() {
        for (bytes, length) in [(INLINE_BYTES_MAX - 2, 6_000), (INLINE_BYTES_MAX - 1, 44)] {
            let position = "x".repeat(bytes);
            let cursor = encode(&position).unwrap();
            assert_eq!(cursor.len(), length);
            assert_eq!(decode(Some(&cursor)).unwrap(), Some(position));
        }
    }

    #[test]
    fn the_oldest_positions_are_discarded() {
        let mut kept = Kept::new();
        for cursor in ["a", "b", "b", "c"] {
            kept.insert(cursor.to_owned(), vec![0; KEPT_BYTES_MAX / 2]);
        }
        assert!(!kept.positions.contains("a") && kept.positions.contains("b"));
        assert_eq!(kept.bytes, KEPT_BYTES_MAX);
    }
}
