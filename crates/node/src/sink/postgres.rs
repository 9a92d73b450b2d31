//! Writes rows to PostgreSQL exactly once.
//!
//! One statement locks the checkpoint of the stream, inserts only the rows behind it, and advances it. Any
//! owner may therefore repeat any batch at any time, and no lock is held across a round trip.

mod sql;
mod tls;

use tokio_postgres::Client;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{ToSql, Type};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::sql::Tables;
use super::destination::read_secret;
use super::error::SinkError;
use super::item::{Checkpoint, Item};
use crate::base::postgres_url::PostgresUrl;
use crate::config::{PostgresSink, SinkConfig};

/// A connection to the database of a sink.
pub(super) struct Database {
    client: Client,
    /// Reads and writes the socket.
    _connection: AbortOnDropHandle<()>,
    closed: CancellationToken,
    stream: String,
    insert_messages: String,
    insert_rejects: String,
}

impl Database {
    /// Connects, creates the tables that are missing, and returns the checkpoint of the stream.
    pub(super) async fn open(
        sink: &SinkConfig,
        keys: &PostgresSink,
        stream: &str,
    ) -> Result<(Self, Checkpoint), SinkError> {
        let PostgresUrl {
            mut config,
            verifies,
        } = PostgresUrl::parse(sink.url.expose()).ok_or(SinkError::Closed)?;
        if let Some(path) = &keys.password_file {
            config.password(read_secret("password_file", path)?);
        }
        if sink.ca.is_some() {
            config.ssl_mode(SslMode::Require);
        }
        config.application_name(format!("holdfast {stream}"));
        let (client, connection) = config
            .connect(tls::connector(sink.ca.as_deref(), verifies)?)
            .await?;
        let (closed, tables) = (CancellationToken::new(), Tables::new(keys));
        let guard = closed.clone().drop_guard();
        let database = Self {
            client,
            _connection: AbortOnDropHandle::new(tokio::spawn(async move {
                // The next request returns the reason.
                drop((connection.await, guard));
            })),
            closed,
            stream: stream.to_owned(),
            insert_messages: tables.insert_messages(),
            insert_rejects: tables.insert_rejects(),
        };
        let checkpoint = database.prepare(&tables).await?;
        Ok((database, checkpoint))
    }

    async fn prepare(&self, tables: &Tables) -> Result<Checkpoint, SinkError> {
        let client = &self.client;
        client.batch_execute(sql::COMMIT_DURABLY).await?;
        // Without the privilege, the sink waits for the lock instead.
        client.batch_execute(sql::END_FORMER_OWNERS).await.ok();
        for (name, definition) in tables.definitions() {
            // Even IF NOT EXISTS requires the privilege to create a table.
            let exists = client
                .query_typed_one("SELECT to_regclass($1) IS NOT NULL", &[(&name, Type::TEXT)])
                .await?;
            if !exists.try_get::<_, bool>(0)? {
                let create = format!("CREATE TABLE IF NOT EXISTS {name} ({definition})");
                client.batch_execute(&create).await?;
            }
        }
        let stream = [(&self.stream as &(dyn ToSql + Sync), Type::TEXT)];
        let row = client
            .query_typed_one(&tables.open_checkpoint(), &stream)
            .await?;
        Ok(Checkpoint {
            position: row.try_get::<_, i64>(0)?.cast_unsigned(),
            digest: row.try_get(1)?,
        })
    }

    /// Inserts messages, and returns how many were new.
    pub(super) async fn write(&self, items: &[Item]) -> Result<usize, SinkError> {
        self.insert(&self.insert_messages, items, items.last(), "")
            .await
    }

    /// Inserts a message into the rejects table, and returns whether it was new.
    pub(super) async fn reject(&self, item: &Item, error: &SinkError) -> Result<bool, SinkError> {
        let reported = if let SinkError::Postgres(it) = error {
            it.as_db_error()
        } else {
            None
        };
        let reason = reported
            .map(|it| format!("{}: {}", it.code().code(), it.message()))
            .unwrap_or_default();
        let inserted = match self
            .insert(
                &self.insert_rejects,
                std::slice::from_ref(item),
                Some(item),
                &reason,
            )
            .await
        {
            // The encoding of the database lacks one of the characters.
            Err(error) if error.is_rejection() => {
                self.insert(&self.insert_rejects, &[in_ascii(item)], Some(item), &reason)
                    .await
            }
            result => result,
        };
        Ok(inserted? > 0)
    }

    pub(super) async fn closed(&self) {
        self.closed.cancelled().await;
    }

    /// `last` is the original of the last item, which becomes the checkpoint.
    async fn insert(
        &self,
        statement: &str,
        items: &[Item],
        last: Option<&Item>,
        reason: &str,
    ) -> Result<usize, SinkError> {
        fn column<'a, T>(items: &'a [Item], value: impl Fn(&'a Item) -> T) -> Vec<T> {
            items.iter().map(value).collect()
        }
        let last = last.and_then(|it| Some((it.position?.cast_signed(), it.digest())));
        let (last, digest) = last.unwrap_or_default();
        let positions = column(items, |it| it.position.map(u64::cast_signed));
        let times = column(items, |it| Some(it.stamp.as_ref()?.unix_ms.cast_signed()));
        let topics = column(items, |it| it.message.topic.as_str());
        let payloads = column(items, |it| &*it.message.payload);
        let qos = column(items, |it| i16::from(it.message.qos.as_u8()));
        let retain = column(items, |it| it.message.retain);
        let (clients, users) = (column(items, Item::client_id), column(items, Item::user));
        let properties = column(items, Item::properties);
        let parameters: [(&(dyn ToSql + Sync), Type); 13] = [
            (&self.stream, Type::TEXT),
            (&last, Type::INT8),
            (&digest, Type::INT8),
            (&positions, Type::INT8_ARRAY),
            (&times, Type::INT8_ARRAY),
            (&topics, Type::TEXT_ARRAY),
            (&payloads, Type::BYTEA_ARRAY),
            (&qos, Type::INT2_ARRAY),
            (&retain, Type::BOOL_ARRAY),
            (&clients, Type::TEXT_ARRAY),
            (&users, Type::TEXT_ARRAY),
            (&properties, Type::TEXT_ARRAY),
            (&reason, Type::TEXT),
        ];
        // This returns only after the commit, which a deferred constraint can still fail.
        let rows = self.client.query_typed(statement, &parameters).await?;
        let before: i64 = rows.first().ok_or(SinkError::NoCheckpoint)?.try_get(0)?;
        Ok(positions
            .iter()
            .filter(|it| it.is_none_or(|it| it > before))
            .count())
    }
}

/// Returns a message whose texts are escaped to ASCII, and without its properties.
fn in_ascii(item: &Item) -> Item {
    let escaped = |text: &str| String::from_iter(text.escape_default().take(u16::MAX.into()));
    let ascii = |text: &codec::Utf8| {
        escaped(text.as_str())
            .as_str()
            .try_into()
            .unwrap_or_default()
    };
    let mut copy = item.clone();
    if let Ok(topic) = escaped(item.message.topic.as_str()).as_str().try_into() {
        copy.message.topic = topic;
    }
    copy.message.properties = codec::MessageProperties::default();
    if let Some(stamp) = &mut copy.stamp {
        (stamp.client_id, stamp.user) = (ascii(&stamp.client_id), stamp.user.as_ref().map(ascii));
    }
    copy
}
