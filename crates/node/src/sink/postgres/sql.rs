//! The statements of a sink. Only the stream and the table names are part of their text. The stream has
//! only hexadecimal digits and hyphens, and the configuration has limited the table names to letters,
//! digits and underscores.

use crate::config::PostgresSink;

/// Makes the current transaction wait for the disk, because a message leaves the queue after the commit.
/// A setting of the session would not do: a pooler can run each transaction in another session.
const COMMIT_DURABLY: &str = "set_config('synchronous_commit', \
    coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true)";

/// Returns the statements that end the unfinished work of earlier connections, which may hold the
/// checkpoint of a stream.
///
/// The [`mark`] identifies that work. An `application_name` does not, because a pooler can pass it on to
/// other programs. A server with `track_activities = off` shows no statements, so there a session must have
/// the sink's name and also be writing to its checkpoints. A user can see and end its sessions only as
/// itself, not in a role that it assumes at login.
pub(super) fn end_former_owners(keys: &PostgresSink, stream: &str) -> String {
    let (mark, name) = (mark(stream), application_name(stream));
    let table = keys.table.rsplit('.').next().unwrap_or_default();
    format!(
        "SET LOCAL ROLE NONE;
         SELECT pg_terminate_backend(pid) FROM pg_stat_activity
         WHERE usename = session_user AND state <> 'idle' AND (
           query LIKE '{mark}%'
           OR state = 'disabled' AND application_name = '{name}' AND pid IN (
             SELECT pid FROM pg_locks JOIN pg_class ON pg_class.oid = relation
             WHERE relname = '{table}_checkpoints' AND mode = 'RowExclusiveLock'))"
    )
}

/// Returns the `application_name` of a sink whose URL has none.
pub(super) fn application_name(stream: &str) -> String {
    format!("holdfast {stream}")
}

/// Returns the comment that starts each statement that locks the checkpoint of a stream.
fn mark(stream: &str) -> String {
    format!("/* holdfast {stream} */")
}

/// The quoted names of the three tables of a sink.
pub(super) struct Tables {
    messages: String,
    rejects: String,
    checkpoints: String,
    is_json: bool,
    /// See [`mark`].
    mark: String,
}

impl Tables {
    pub(super) fn new(keys: &PostgresSink, stream: &str) -> Self {
        let name = |suffix: &str| format!("\"{}{suffix}\"", keys.table.replace('.', "\".\""));
        Self {
            messages: name(""),
            rejects: name("_rejects"),
            checkpoints: name("_checkpoints"),
            is_json: keys.is_json,
            mark: mark(stream),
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
        let (mark, checkpoints) = (&self.mark, &self.checkpoints);
        format!(
            "{mark} INSERT INTO {checkpoints} AS known (stream, position, digest) VALUES ($1, 0, 0) \
             ON CONFLICT (stream) DO UPDATE SET position = known.position \
             RETURNING position, digest, {COMMIT_DURABLY}"
        )
    }

    /// Advances the checkpoint of the stream `$1` to the position `$2`, which has no row.
    pub(super) fn advance_checkpoint(&self) -> String {
        let (mark, checkpoints) = (&self.mark, &self.checkpoints);
        format!(
            "{mark} UPDATE {checkpoints} SET position = $2, digest = 0 \
             WHERE stream = $1 AND position < $2 RETURNING {COMMIT_DURABLY}"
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
        let (mark, checkpoints) = (&self.mark, &self.checkpoints);
        format!(
            "{mark} WITH earlier AS (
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
             SELECT upto, {COMMIT_DURABLY} FROM earlier"
        )
    }
}
