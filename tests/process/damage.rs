//! Corrupts the state of a stopped node. The deployment tests use it too.

use std::path::Path;

/// Changes a stored message that contains "right", as a bad disk or memory may.
pub(crate) fn damage(data_dir: &Path) {
    let database = rocksdb::DB::open_default(data_dir.join("state")).unwrap();
    let rows = database.iterator(rocksdb::IteratorMode::Start);
    let found = rows.map(Result::unwrap).find_map(|(key, value)| {
        let at = value.windows(5).position(|bytes| bytes == b"right")?;
        let mut wrong = value.to_vec();
        wrong[at..at + 5].copy_from_slice(b"wrong");
        Some((key, wrong))
    });
    let (key, wrong) = found.expect("the message is stored");
    database.put(key, wrong).unwrap();
    database.flush().unwrap();
}
