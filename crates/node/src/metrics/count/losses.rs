//! Whose messages are lost or refused: numbers per client, and a line in the log.
//!
//! Metrics have no names of clients, so this is where an operator finds the one that lags, or may
//! not do what it tries. Kept in memory since the process began, of a bounded number of clients. A
//! process is one node; of a full queue all nodes know, for every replica sees it.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::base::proto::query::Losses;
use crate::base::timestamp::rfc_3339;
use crate::metrics::causes::LossCause;
use crate::trace;
pub(crate) use crate::trace::Direction;

/// Clients that are remembered; then the half that lost least is forgotten.
const CLIENTS_MAX: usize = 4_096;
/// Between two lines about one client.
const LINE_EVERY: Duration = Duration::from_secs(60);
/// Lines about all clients in that time: rules that are wrong for a whole fleet must not drown the
/// log.
const LINES_MAX: u32 = 100;
/// Characters of a topic that are remembered.
const TOPIC_CHARS_MAX: usize = 128;
/// Who has lost nothing for so long is no alert.
const RECENT: Duration = Duration::from_secs(300);
/// Clients that a node names in its alerts.
const WORST_MAX: usize = 5;

/// A message that does not reach a client, or that a client published in vain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Loss<'a> {
    pub(crate) client_id: &'a str,
    /// Who the client has shown to be.
    pub(crate) user: Option<&'a str>,
    /// Topic of the message; "": not known.
    pub(crate) topic: &'a str,
    /// As in the metric.
    pub(crate) reason: LossCause,
    pub(crate) direction: Direction,
}

/// What one client has lost since a process began.
impl Losses {
    /// As another node has it: it may have seen more. What both saw is counted once.
    pub(crate) fn merge(&mut self, other: Self) {
        let (dropped, refused) = (
            self.dropped.max(other.dropped),
            self.refused.max(other.refused),
        );
        if other.last_at_ms > self.last_at_ms {
            *self = other;
        }
        (self.dropped, self.refused) = (dropped, refused);
    }

    /// For people and programs that ask.
    pub(crate) fn describe(&self) -> Value {
        let is_any = self.last_at_ms > 0;
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(self.last_at_ms);
        json!({
            "dropped": self.dropped,
            "refused": self.refused,
            "last_reason": is_any.then_some(&self.last_reason),
            "last_topic": is_any.then_some(&self.last_topic),
            "last_at": is_any.then(|| rfc_3339(at)),
        })
    }
}

#[derive(Debug)]
struct Entry {
    losses: Losses,
    user: Option<String>,
    /// When this node last wrote a line about it; `None`: others do.
    told: Option<Instant>,
    /// Messages lost since that line.
    untold: u64,
    last: Instant,
}

#[derive(Debug, Default)]
struct Table {
    clients: BTreeMap<String, Entry>,
    /// Lines in the time that began then.
    lines: Option<(Instant, u32)>,
}

/// What the line about a client says besides the loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Line {
    /// So many messages since the last one.
    Of(u64),
    /// There are too many clients to name them all.
    TooMany,
}

static TABLE: LazyLock<Mutex<Table>> = LazyLock::new(Mutex::default);

impl Table {
    /// Counts it. `tells`: it is for this node to write a line, if one is due.
    fn note(&mut self, loss: &Loss<'_>, tells: bool, now: Instant) -> Option<Line> {
        if !self.clients.contains_key(loss.client_id) {
            self.make_room();
            let entry = Entry {
                losses: Losses::default(),
                user: loss.user.map(str::to_owned),
                told: None,
                untold: 0,
                last: now,
            };
            self.clients.insert(loss.client_id.to_owned(), entry);
        }
        let entry = self.clients.get_mut(loss.client_id)?;
        let Losses {
            dropped,
            refused,
            last_reason,
            last_topic,
            last_at_ms,
        } = &mut entry.losses;
        let count = match loss.direction {
            Direction::ToClient => dropped,
            Direction::FromClient => refused,
        };
        *count = count.saturating_add(1);
        loss.reason.row().label.clone_into(last_reason);
        last_topic.clear();
        last_topic.extend(loss.topic.chars().take(TOPIC_CHARS_MAX));
        let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        *last_at_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        entry.last = now;
        if !tells {
            return None;
        }
        entry.untold = entry.untold.saturating_add(1);
        let is_due = |told: Instant| now.duration_since(told) >= LINE_EVERY;
        if !entry.told.is_none_or(is_due) {
            return None;
        }
        entry.told = Some(now);
        let messages = std::mem::take(&mut entry.untold);
        let (began, lines) = self
            .lines
            .filter(|(began, _)| !is_due(*began))
            .unwrap_or((now, 0));
        self.lines = Some((began, lines.saturating_add(1)));
        match lines {
            0..LINES_MAX => Some(Line::Of(messages)),
            LINES_MAX => Some(Line::TooMany),
            _ => None,
        }
    }

    fn make_room(&mut self) {
        if self.clients.len() < CLIENTS_MAX {
            return;
        }
        let sum = |entry: &Entry| entry.losses.dropped.saturating_add(entry.losses.refused);
        let mut sums: Vec<u64> = self.clients.values().map(sum).collect();
        sums.sort_unstable();
        let median = sums.get(CLIENTS_MAX / 2).copied().unwrap_or(u64::MAX);
        self.clients.retain(|_, entry| sum(entry) > median);
    }

    /// The clients that lost most, of those that lost something lately and about whom this node
    /// writes.
    fn worst(&self, now: Instant) -> Vec<(&String, &Entry)> {
        let is_recent = |entry: &Entry| now.duration_since(entry.last) < RECENT;
        let mut worst: Vec<_> = self
            .clients
            .iter()
            .filter(|(_, entry)| entry.told.is_some() && is_recent(entry))
            .collect();
        let sum = |entry: &Entry| entry.losses.dropped.saturating_add(entry.losses.refused);
        worst.sort_by_key(|(_, entry)| std::cmp::Reverse(sum(entry)));
        worst.truncate(WORST_MAX);
        worst
    }
}

/// Remembers whose message it was. `tells`: this node writes the line about it, once a minute and
/// client.
pub(crate) fn note(loss: &Loss<'_>, tells: bool) {
    if tells {
        trace::lost(
            loss.direction,
            loss.client_id,
            loss.topic,
            loss.reason.row().label,
        );
    }
    let line = {
        let mut table = TABLE.lock();
        table.note(loss, tells, Instant::now())
    };
    let Loss {
        client_id,
        user,
        topic,
        reason,
        direction,
    } = *loss;
    let reason = reason.row().label;
    match (line, direction) {
        (Some(Line::Of(messages)), Direction::ToClient) => {
            tracing::warn!(
                client_id,
                user,
                topic,
                reason,
                messages,
                "messages to a client dropped"
            );
        }
        (Some(Line::Of(messages)), Direction::FromClient) => {
            tracing::warn!(
                client_id,
                user,
                topic,
                reason,
                messages,
                "messages of a client refused"
            );
        }
        (Some(Line::TooMany), _) => tracing::warn!(
            clients = LINES_MAX,
            "more clients lose messages than are named in a minute"
        ),
        (None, _) => {}
    }
}

/// What this node knows of a client; nothing lost: zeros.
pub(crate) fn of_client(client_id: &str) -> Losses {
    let table = TABLE.lock();
    let entry = table.clients.get(client_id);
    entry.map(|entry| entry.losses.clone()).unwrap_or_default()
}

/// The clients that an operator should look at, the worst first.
pub(crate) fn worst() -> Vec<Value> {
    let table = TABLE.lock();
    let describe = |(client_id, entry): (&String, &Entry)| {
        let mut described = entry.losses.describe();
        if let Value::Object(members) = &mut described {
            members.insert("client_id".to_owned(), json!(client_id));
            members.insert("user".to_owned(), json!(entry.user));
        }
        described
    };
    table
        .worst(Instant::now())
        .into_iter()
        .map(describe)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss<'a>(client_id: &'a str, topic: &'a str) -> Loss<'a> {
        Loss {
            client_id,
            user: Some("alice"),
            topic,
            reason: LossCause::QueueFull,
            direction: Direction::ToClient,
        }
    }

    #[test]
    fn a_client_has_one_line_a_minute() {
        let mut table = Table::default();
        let start = Instant::now();
        assert_eq!(table.note(&loss("a", "t"), true, start), Some(Line::Of(1)));
        assert_eq!(table.note(&loss("a", "t"), true, start), None);
        // Another node writes about this one.
        assert_eq!(table.note(&loss("b", "t"), false, start), None);
        assert_eq!(table.worst(start).len(), 1);
        let later = start + LINE_EVERY;
        assert_eq!(table.note(&loss("a", "t"), true, later), Some(Line::Of(2)));
        assert_eq!(table.clients["a"].losses.dropped, 3);
        assert!(table.worst(later + RECENT).is_empty());
    }

    #[test]
    fn neither_memory_nor_log_grows_with_the_number_of_clients() {
        let mut table = Table::default();
        let start = Instant::now();
        for _ in 0..3 {
            table.note(&loss("worst", "t"), true, start);
        }
        let long = "é".repeat(70_000);
        let mut lines = Vec::new();
        for client in 0..3 * CLIENTS_MAX {
            lines.extend(table.note(&loss(&client.to_string(), &long), true, start));
            assert!(table.clients.len() <= CLIENTS_MAX);
        }
        assert_eq!(lines.len(), usize::try_from(LINES_MAX).unwrap());
        assert_eq!(lines.last(), Some(&Line::TooMany));
        assert_eq!(table.worst(start)[0].0, "worst");
        let last = table.clients.values().next_back().unwrap();
        assert!(last.losses.last_topic.len() <= 4 * TOPIC_CHARS_MAX);
    }

    #[test]
    fn what_two_nodes_saw_is_counted_once() {
        let of = |dropped, refused, last_at_ms| Losses {
            dropped,
            refused,
            last_at_ms,
            last_topic: last_at_ms.to_string(),
            ..Losses::default()
        };
        let mut losses = of(5, 0, 10);
        losses.merge(of(4, 2, 20));
        assert_eq!(losses, of(5, 2, 20));
        losses.merge(of(9, 0, 15));
        assert_eq!(losses, of(9, 2, 20));
    }
}
