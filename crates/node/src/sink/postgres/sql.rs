//! The statements of a sink. Only the table names are part of their text, and the configuration has
//! limited those to letters, digits and underscores.

use crate::config::PostgresSink;

/// A message leaves the queue after the commit, so that must be on disk.
pub(super) const COMMIT_DURABLY: &str = "SELECT set_config('synchronous_commit', 'on', false) \
    WHERE current_setting('synchronous_commit') = 'off'";

/// Ends the unfinished statements of earlier connections for this stream, which may hold its checkpoint.
pub(super) const END_FORMER_OWNERS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
    WHERE application_name = current_setting('application_name') AND usename = current_user \
    AND pid <> pg_backend_pid() AND state <> 'idle'";

/// The quoted names of the three tables of a sink.
pub(super) struct Tables {
    messages: String,
    rejects: String,
    checkpoints: String,
    is_json: bool,
}

impl Tables {
    pub(super) fn new(keys: &PostgresSink) -> Self {
        let name = |suffix: &str| format!("\"{}{suffix}\"", keys.table.replace('.', "\".\""));
        Self {
            messages: name(""),
            rejects: name("_rejects"),
            checkpoints: name("_checkpoints"),
            is_json: keys.is_json,
        }
    }

    /// Returns each table with its columns.
    pub(super) fn definitions(&self) -> [(&str, String); 3] {
        let columns = |payload: &str| {
            format!(
                "stream text NOT NULL, position bigint, received_at timestamptz NOT NULL, \
                 topic text NOT NULL, payload {payload} NOT NULL, qos smallint NOT NULL, \
                 retain boolean NOT NULL, client_id text, username text, properties jsonb"
            )
        };
        let checkpoint =
            "stream text PRIMARY KEY, position bigint NOT NULL, digest bigint NOT NULL";
        [
            (
                &self.messages,
                columns(if self.is_json { "jsonb" } else { "bytea" }),
            ),
            (&self.rejects, columns("bytea") + ", error text NOT NULL"),
            (&self.checkpoints, checkpoint.to_owned()),
        ]
    }

    /// Returns the checkpoint of the stream `$1`, after creating it if necessary.
    pub(super) fn open_checkpoint(&self) -> String {
        format!(
            "INSERT INTO {} AS known (stream, position, digest) VALUES ($1, 0, 0) \
             ON CONFLICT (stream) DO UPDATE SET position = known.position RETURNING position, digest",
            self.checkpoints
        )
    }

    pub(super) fn insert_messages(&self) -> String {
        let payload = if self.is_json {
            "convert_from(payload, 'UTF8')::jsonb"
        } else {
            "payload"
        };
        self.insert(&self.messages, "payload", payload)
    }

    pub(super) fn insert_rejects(&self) -> String {
        self.insert(&self.rejects, "payload, error", "payload, $13")
    }

    /// Returns the statement that inserts the rows `$4` to `$12` unless the checkpoint of the stream `$1`
    /// covers them, and advances it to `$2` and `$3`. Its result is the earlier position, or no row if the
    /// checkpoint is missing. `FOR UPDATE` reads the latest position after waiting for another owner.
    fn insert(&self, table: &str, columns: &str, values: &str) -> String {
        let checkpoints = &self.checkpoints;
        format!(
            "WITH earlier AS (
               SELECT position AS upto FROM {checkpoints} WHERE stream = $1 FOR UPDATE
             ), advanced AS (
               UPDATE {checkpoints} SET position = $2, digest = $3 FROM earlier
               WHERE stream = $1 AND upto < $2
             ), inserted AS (
               INSERT INTO {table} (stream, position, received_at, topic, qos, retain, client_id,
                                    username, properties, {columns})
               SELECT $1, position,
                      coalesce(timestamptz 'epoch' + unix_ms * interval '1 millisecond', now()),
                      topic, qos, retain, client_id, username, properties::jsonb, {values}
               FROM unnest($4, $5, $6, $7, $8, $9, $10, $11, $12) WITH ORDINALITY AS batch
                    (position, unix_ms, topic, payload, qos, retain, client_id, username, properties, n)
               WHERE coalesce(position, 9223372036854775807) > (SELECT upto FROM earlier)
               ORDER BY n
             )
             SELECT upto FROM earlier"
        )
    }
}
