//! Opens a database without changing any of its files.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use rocksdb::{ColumnFamilyDescriptor, DB, DEFAULT_COLUMN_FAMILY_NAME, Options};

use super::{manifest, open_error};
use crate::storage::error::StoreError;
use crate::storage::wal;

/// The file that names the manifest. RocksDB makes it durable before it creates any file with data.
const CURRENT: &str = "CURRENT";

/// Returns whether a database was created in this directory.
///
/// # Errors
/// [`StoreError::Damaged`] if it has lost its file `CURRENT`. RocksDB would create an empty database,
/// and delete the tables.
pub(super) fn exists(path: &Path) -> Result<bool, StoreError> {
    let names = file_names(path).map_err(|source| StoreError::Directory {
        path: path.to_owned(),
        source,
    })?;
    if names.iter().any(|name| name == CURRENT) {
        return Ok(true);
    }
    let follows_creation = |name: &&String| {
        let extension = Path::new(name).extension().unwrap_or_default();
        extension == "sst" || extension == "log" || *name == wal::START_FILE
    };
    match names.iter().find(follows_creation) {
        Some(name) => Err(StoreError::Damaged {
            path: path.to_owned(),
            reason: format!("the file {CURRENT} is missing, although {name} exists"),
        }),
        None => Ok(false),
    }
}

fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    let items = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        items => items?,
    };
    items
        .map(|item| Ok(item?.file_name().to_string_lossy().into_owned()))
        .collect()
}

/// Opens an existing database, checks that each table has the size that the manifest records, and replays the write-ahead
/// log into memory.
pub(super) fn open(path: &Path, options: &Options) -> Result<DB, StoreError> {
    check_manifest(path)?;
    let mut options = options.clone();
    options.create_if_missing(false);
    // Without a list of column families, RocksDB may choose its reader for compacted databases, which
    // has a lookup of its own.
    let family = ColumnFamilyDescriptor::new(DEFAULT_COLUMN_FAMILY_NAME, options.clone());
    let error_if_log_file_exists = false;
    let db = DB::open_cf_descriptors_read_only(&options, path, [family], error_if_log_file_exists);
    let db = db.map_err(|source| open_error(path, source))?;
    // With a limit on its open files, RocksDB opens only a few tables at the start.
    for table in db.live_files().map_err(|source| open_error(path, source))? {
        check_size(path, table.name.trim_start_matches('/'), table.size)?;
    }
    Ok(db)
}

/// A file that cannot be read passes this check, because RocksDB reports that file.
fn check_manifest(directory: &Path) -> Result<(), StoreError> {
    let Ok(current) = fs::read_to_string(directory.join(CURRENT)) else {
        return Ok(());
    };
    let name = current.trim_end();
    if let Ok(true) = manifest::has_recyclable_record(&directory.join(name)) {
        return Err(StoreError::Damaged {
            path: directory.to_owned(),
            reason: format!("the file {name} has a record with an invalid type"),
        });
    }
    Ok(())
}

fn check_size(directory: &Path, name: &str, expected: usize) -> Result<(), StoreError> {
    let path = directory.join(name);
    let reason = match fs::metadata(&path).map(|file| file.len()) {
        Ok(size) if usize::try_from(size) == Ok(expected) => return Ok(()),
        Ok(size) => format!("the table {name} has {size} bytes instead of {expected}"),
        Err(error) if error.kind() == ErrorKind::NotFound => format!("the table {name} is missing"),
        Err(source) => return Err(StoreError::Directory { path, source }),
    };
    let path = directory.to_owned();
    Err(StoreError::Damaged { path, reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a database with one table, and returns its manifest, which contains the key twice.
    fn manifest_with_key(directory: &Path, key: &[u8]) -> std::path::PathBuf {
        let db = DB::open_default(directory).unwrap();
        db.put(key, []).unwrap();
        db.flush().unwrap();
        directory.join(fs::read_to_string(directory.join(CURRENT)).unwrap().trim())
    }

    #[test]
    fn every_wrong_record_type_in_a_manifest_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let path = manifest_with_key(directory.path(), &[5; 20_000]);
        let open = || open(directory.path(), &Options::default());
        open().unwrap();
        let content = fs::read(&path).unwrap();
        let second_record = 7 + usize::from(u16::from_le_bytes([content[4], content[5]]));
        let second_block = 32 * 1024;
        for position in [second_record + 6, second_block + 6] {
            for record_type in (1..=u8::MAX).filter(|it| *it != content[position]) {
                let mut damaged = content.clone();
                damaged[position] = record_type;
                fs::write(&path, damaged).unwrap();
                let is_reported = matches!(open(), Err(StoreError::Damaged { .. }));
                assert!(is_reported, "type {record_type} at {position}");
            }
        }
    }

    #[test]
    fn a_missing_or_short_table_is_found_among_more_than_may_be_open() {
        let directory = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_max_open_files(20);
        options.set_disable_auto_compactions(true);
        let db = DB::open(&options, directory.path()).unwrap();
        for key in 0..18 {
            db.put([key], []).unwrap();
            db.flush().unwrap();
        }
        let tables = db.live_files().unwrap();
        drop(db);
        let is_damaged = || {
            let opened = open(directory.path(), &options);
            matches!(opened, Err(StoreError::Damaged { .. }))
        };
        for table in tables {
            let path = directory.path().join(table.name.trim_start_matches('/'));
            let content = fs::read(&path).unwrap();
            fs::remove_file(&path).unwrap();
            assert!(is_damaged(), "{} is missing", table.name);
            fs::write(&path, &content[..content.len() / 2]).unwrap();
            assert!(is_damaged(), "{} is short", table.name);
            fs::write(&path, content).unwrap();
        }
        open(directory.path(), &options).unwrap();
    }
}
