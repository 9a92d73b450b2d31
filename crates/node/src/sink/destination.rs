//! The two kinds of destination, behind one interface.

use std::path::Path;

use tokio::time::timeout;

use super::error::SinkError;
use super::item::{Checkpoint, Item};
use super::postgres::Database;
use super::webhook::Webhook;
use crate::base::text_file;
use crate::broker::Broker;
use crate::config::{SinkConfig, SinkTarget};

/// The most rows in one statement.
const ROWS_MAX: usize = 2_000;

/// An open destination of one stream.
pub(super) enum Destination<'a> {
    Database(Box<Database>),
    Webhook(Box<Webhook<'a>>),
}

/// The result of a write that has succeeded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    /// The messages that the destination did not have already.
    pub(super) new: usize,
    /// The position of a database's checkpoint before the write.
    pub(super) checkpoint: Option<u64>,
}

impl<'a> Destination<'a> {
    /// Reads the files of the sink, and connects. A database also returns its checkpoint.
    pub(super) async fn open(
        sink: &'a SinkConfig,
        stream: &'a str,
    ) -> Result<(Self, Option<Checkpoint>), SinkError> {
        match &sink.target {
            SinkTarget::Postgres(keys) => {
                let (database, checkpoint) = Database::open(sink, keys, stream).await?;
                Ok((Self::Database(Box::new(database)), Some(checkpoint)))
            }
            SinkTarget::Http(keys) => Ok((
                Self::Webhook(Box::new(Webhook::open(sink, keys, stream)?)),
                None,
            )),
        }
    }

    /// Returns the most messages in one write.
    pub(super) fn batch_max(&self) -> usize {
        match self {
            Self::Database(_) => ROWS_MAX,
            Self::Webhook(webhook) => webhook.batch_max(),
        }
    }

    /// Writes all messages or none.
    pub(super) async fn write(
        &self,
        sink: &SinkConfig,
        items: &[Item],
    ) -> Result<Written, SinkError> {
        match self {
            Self::Database(database) => in_time(sink, database.write(items)).await,
            Self::Webhook(webhook) => {
                webhook.write(items).await?;
                Ok(Written {
                    new: items.len(),
                    checkpoint: None,
                })
            }
        }
    }

    /// Advances the checkpoint of a database over messages that are not written, so that their absence
    /// is not taken for a loss.
    pub(super) async fn advance(&self, sink: &SinkConfig, position: u64) -> Result<(), SinkError> {
        match self {
            Self::Database(database) => in_time(sink, database.advance(position)).await,
            Self::Webhook(_) => Ok(()),
        }
    }

    /// Sets aside a message that [`SinkError::is_rejection`]. Returns the error if there is no place
    /// for it.
    pub(super) async fn reject(
        &self,
        broker: &Broker,
        sink: &SinkConfig,
        item: &Item,
        error: SinkError,
    ) -> Result<Written, SinkError> {
        match self {
            Self::Database(database) => in_time(sink, database.reject(item, &error)).await,
            Self::Webhook(webhook) => {
                webhook.reject(broker, item, error).await?;
                Ok(Written {
                    new: 1,
                    checkpoint: None,
                })
            }
        }
    }

    /// Waits until the destination has closed the connection. Cancel-safe.
    pub(super) async fn closed(&self) {
        match self {
            Self::Database(database) => database.closed().await,
            Self::Webhook(_) => std::future::pending().await,
        }
    }
}

/// Limits a request to the sink's `timeout`.
pub(super) async fn in_time<T>(
    sink: &SinkConfig,
    request: impl Future<Output = Result<T, SinkError>>,
) -> Result<T, SinkError> {
    let result = timeout(sink.timeout, request).await;
    result.map_err(|_elapsed| SinkError::Timeout(sink.timeout))?
}

/// Reads the first line of the file that a key of the sink names.
pub(super) fn read_secret(key: &'static str, path: &Path) -> Result<String, SinkError> {
    text_file::first_line(path).map_err(|source| SinkError::File {
        key,
        path: path.to_owned(),
        source,
    })
}
