//! Stores the rows of a session or group with a long name as one row.
//!
//! The key of a subscription, delivery or job starts with its client ID or group name. With a name of
//! 60,000 bytes, 10,000 short subscriptions would take 600 MB on disk, and as much again in the
//! indexes that RocksDB keeps in memory. Such rows are *packed*: the key of the stored row is their
//! common prefix, which is not a valid key itself, and its value lists the rest of each key with its
//! value. Scans unpack the row in its place, so snapshots, backups and the hashes that compare
//! replicas do not depend on whether a replica has packed anything.
//!
//! Invariant: the rows under one prefix are either all packed or, as releases before 0.3.0 wrote
//! them, all separate.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use rocksdb::{DB, ReadOptions, WriteBatch};

use crate::model::encoding::{Change, split_long_name};

/// Values by the rest of their keys.
type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// Passes the rows that a stored row stands for to `visit`, in key order. `key` is a key of the state
/// machine, without shard and slot.
pub(super) fn visit_rows(
    key: &[u8],
    value: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let is_packed = split_long_name(key).is_some_and(|(_, rest)| rest.is_empty());
    // A malformed packed row is passed on as it is, and its reader rejects the key.
    let Some(rows) = is_packed.then(|| unpack(value)).flatten() else {
        return visit(key, value);
    };
    let mut whole_key = key.to_vec();
    for (rest, value) in rows {
        whole_key.truncate(key.len());
        whole_key.extend_from_slice(rest);
        visit(&whole_key, value)?;
    }
    ControlFlow::Continue(())
}

/// Adds the changes of the rows under one prefix to `batch`. `prefix` includes the shard and slot.
/// Blocks; O(rows under the prefix).
pub(super) fn stage(
    db: &DB,
    prefix: &[u8],
    changes: Vec<Change>,
    batch: &mut WriteBatch,
) -> Result<(), rocksdb::Error> {
    let (mut rows, was_packed) = read(db, prefix)?;
    if !was_packed && !rows.is_empty() {
        batch.delete_range(prefix.to_vec(), end_of(prefix));
    }
    for (rest, value) in changes {
        match value {
            Some(value) => rows.insert(rest, value),
            None => rows.remove(&rest),
        };
    }
    if !rows.is_empty() {
        batch.put(prefix, pack(&rows));
    } else if was_packed {
        batch.delete(prefix);
    }
    Ok(())
}

/// Returns the rows under a prefix, and whether they are packed.
fn read(db: &DB, prefix: &[u8]) -> Result<(Rows, bool), rocksdb::Error> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options.set_iterate_upper_bound(end_of(prefix));
    let mut stored = db.raw_iterator_opt(options);
    stored.seek(prefix);
    let mut rows = Rows::new();
    while let Some((key, value)) = stored.item() {
        let rest = key.get(prefix.len()..).unwrap_or_default();
        if rest.is_empty()
            && let Some(packed) = unpack(value)
        {
            let owned = |(rest, value): (&[u8], &[u8])| (rest.to_vec(), value.to_vec());
            return Ok((packed.into_iter().map(owned).collect(), true));
        }
        rows.insert(rest.to_vec(), value.to_vec());
        stored.next();
    }
    stored.status()?;
    Ok((rows, false))
}

/// Returns a key after all keys under a prefix, and before all other later keys. A prefix ends with
/// the zero byte that terminates its name.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    let name = prefix.strip_suffix(&[0]).unwrap_or(prefix);
    [name, &[1]].concat()
}

/// Encodes the rest of each key and its value, each after its length as four big-endian bytes.
fn pack(rows: &Rows) -> Vec<u8> {
    let mut packed = Vec::new();
    for part in rows.iter().flat_map(|(rest, value)| [rest, value]) {
        packed.extend(u32::try_from(part.len()).unwrap_or(u32::MAX).to_be_bytes());
        packed.extend_from_slice(part);
    }
    packed
}

/// The inverse of [`pack`]. Returns `None` if the bytes are malformed.
fn unpack(mut packed: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let mut rows = Vec::new();
    while !packed.is_empty() {
        rows.push((take_part(&mut packed)?, take_part(&mut packed)?));
    }
    Some(rows)
}

fn take_part<'a>(packed: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = packed.split_first_chunk()?;
    let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
    let (part, rest) = rest.split_at_checked(length)?;
    *packed = rest;
    Some(part)
}

#[cfg(test)]
mod tests {
    use codec::ClientId;
    use rocksdb::IteratorMode;

    use super::*;
    use crate::model::encoding::{Changes, encode_key};
    use crate::model::state::StateKey;

    const NAME_BYTES: usize = 60_000;

    /// A database, and a map with the rows that it must yield.
    struct Tested {
        db: DB,
        model: Rows,
        _directory: tempfile::TempDir,
    }

    /// Returns the key of a delivery. The names differ only in their last byte.
    fn key(name: char, position: u64) -> Vec<u8> {
        let client_id = ClientId::new(&format!("{}{name}", "x".repeat(NAME_BYTES - 1))).unwrap();
        encode_key(&StateKey::Delivery(client_id, position))
    }

    impl Tested {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            Self {
                db: DB::open_default(directory.path()).unwrap(),
                model: Rows::new(),
                _directory: directory,
            }
        }

        /// Sets or deletes rows in one save, and returns the size of the write.
        fn save(
            &mut self,
            name: char,
            positions: std::ops::Range<u64>,
            value: Option<u8>,
        ) -> usize {
            let mut changes = Changes::default();
            for position in positions {
                changes.push(key(name, position), value.map(|value| vec![value]));
                match value {
                    Some(value) => self.model.insert(key(name, position), vec![value]),
                    None => self.model.remove(&key(name, position)),
                };
            }
            let mut batch = WriteBatch::default();
            for (prefix, rows) in changes.by_long_name {
                stage(&self.db, &prefix, rows, &mut batch).unwrap();
            }
            let bytes = batch.size_in_bytes();
            self.db.write(batch).unwrap();
            self.check();
            bytes
        }

        fn check(&self) {
            let mut expected = self.model.iter();
            for stored in self.db.iterator(IteratorMode::Start) {
                let (key, value) = stored.unwrap();
                let visited = visit_rows(&key, &value, |key, value| {
                    let (expected_key, expected_value) = expected.next().unwrap();
                    assert!(key == expected_key && value == expected_value);
                    ControlFlow::Continue(())
                });
                assert!(visited.is_continue());
            }
            assert_eq!(expected.count(), 0);
        }

        fn stored_rows(&self) -> u64 {
            self.db.iterator(IteratorMode::Start).count() as u64
        }
    }

    #[test]
    fn the_rows_of_a_long_name_are_stored_as_one_and_read_the_same() {
        let mut tested = Tested::new();
        tested.save('a', 0..2, Some(1));
        tested.save('c', 0..2, Some(1));
        assert!(tested.save('b', 0..60, Some(1)) < 2 * NAME_BYTES);
        assert_eq!(tested.stored_rows(), 3);
        assert!(tested.save('b', 5..500, Some(3)) < 2 * NAME_BYTES);
        tested.save('b', 1..499, None);
        tested.save('a', 0..1, None);
        assert_eq!(tested.stored_rows(), 3);
        tested.save('b', 0..500, None);
        assert_eq!(tested.stored_rows(), 2);
    }

    #[test]
    fn deleting_many_separate_rows_of_an_earlier_release_takes_a_small_write() {
        let mut tested = Tested::new();
        for position in 0..200 {
            tested.db.put(key('a', position), [1]).unwrap();
            tested.model.insert(key('a', position), vec![1]);
        }
        assert!(tested.save('a', 1..200, None) < 5 * NAME_BYTES);
    }

    #[test]
    fn deleting_rows_that_were_never_saved_writes_no_key() {
        assert!(Tested::new().save('a', 0..200, None) < NAME_BYTES);
    }

    #[test]
    fn a_truncated_packed_row_is_not_unpacked() {
        let packed = pack(&Rows::from([(b"rest".to_vec(), b"value".to_vec())]));
        assert_eq!(unpack(&packed), Some(vec![(&b"rest"[..], &b"value"[..])]));
        for length in 1..packed.len() {
            assert_eq!(unpack(&packed[..length]), None, "{length}");
        }
    }
}
