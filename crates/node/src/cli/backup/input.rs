//! A backup that is being read, from a file or from standard input.
//!
//! A pipe can be read only once, so nothing here needs a second pass or a temporary file.

use std::fs::File;
use std::io::{self, BufReader, Cursor, IsTerminal as _, Read, Seek as _, SeekFrom};
use std::os::fd::AsFd as _;

use raft_store::{
    BackupError, Contents, Manifest, UnknownRows, read_backup_manifest, verify_backup_with,
};

use super::Location;
use crate::cli::{CliError, Failure, UsageError};

/// The manifest is within this many bytes of the start: it comes first, and a Zstandard block has
/// at most 128 KiB.
const HEAD_BYTES: u64 = 1 << 20;

/// A backup that passed verification.
pub(super) struct Verified {
    pub(super) contents: Contents,
    /// Size of the compressed backup.
    pub(super) size_bytes: u64,
}

/// Reads a backup to its end and verifies it. Blocks.
pub(super) fn verify(from: impl Read, unknown: UnknownRows) -> Result<Verified, BackupError> {
    // The limit counts the bytes.
    let mut counted = from.take(u64::MAX);
    let contents = verify_backup_with(BufReader::new(&mut counted), unknown)?;
    Ok(Verified {
        contents,
        size_bytes: u64::MAX - counted.limit(),
    })
}

/// An open backup. All methods block.
pub(super) struct Input {
    /// The path, or "standard input", for use in messages.
    pub(super) name: String,
    file: File,
}

impl Input {
    pub(super) fn open(location: &Location) -> Result<Self, CliError> {
        let (name, opened) = match location {
            Location::File(path) => (path.display().to_string(), File::open(path)),
            Location::Standard if io::stdin().is_terminal() => {
                return Err(UsageError::BackupFromTerminal.into());
            }
            Location::Standard => {
                let stdin = io::stdin().as_fd().try_clone_to_owned();
                ("standard input".to_owned(), stdin.map(File::from))
            }
        };
        match opened {
            Ok(file) => Ok(Self { name, file }),
            Err(error) => Err(CliError::io("read", name, error)),
        }
    }

    /// Reads the rest of the input and verifies it.
    pub(super) fn verify(&self, unknown: UnknownRows) -> Result<Verified, CliError> {
        let head = self.head()?;
        verify(head.chain(&self.file), unknown).map_err(|error| self.invalid(error))
    }

    /// Returns the manifest and a reader of the whole backup. A regular file is verified first, so
    /// that nothing is written if it is corrupt.
    pub(super) fn prepare_restore(&self) -> Result<(Manifest, impl Read), CliError> {
        let mut file = &self.file;
        let unreadable = |error| self.unreadable(error);
        if file.metadata().map_err(unreadable)?.is_file() {
            let start = file.stream_position().map_err(unreadable)?;
            self.verify(UnknownRows::Reject)?;
            file.seek(SeekFrom::Start(start)).map_err(unreadable)?;
        }
        let head = self.head()?;
        let manifest = read_backup_manifest(head.get_ref().as_slice());
        let manifest = manifest.map_err(|error| self.invalid(error))?;
        Ok((manifest, BufReader::new(head.chain(file))))
    }

    pub(super) fn invalid(&self, source: BackupError) -> CliError {
        let name = self.name.clone();
        Failure::InvalidBackup {
            name,
            source: Box::new(source),
        }
        .into()
    }

    fn head(&self) -> Result<Cursor<Vec<u8>>, CliError> {
        let mut head = Vec::new();
        let read = (&self.file).take(HEAD_BYTES).read_to_end(&mut head);
        if read.map_err(|error| self.unreadable(error))? == 0 {
            let name = self.name.clone();
            return Err(Failure::EmptyBackup { name }.into());
        }
        Ok(Cursor::new(head))
    }

    fn unreadable(&self, error: io::Error) -> CliError {
        CliError::io("read", &self.name, error)
    }
}
