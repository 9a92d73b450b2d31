//! Limits the rate of each kind of log line, so that no client can cause a line per packet or
//! connection attempt.
//!
//! A *kind* is a statement in the code together with the values of its [`KIND_FIELDS`], so a flood
//! of one cause does not hide the first lines of another.

use std::collections::HashMap;
use std::fmt::{self, Write as _};
use std::time::Duration;

use tracing::callsite::Identifier;
use tracing::field::Field;
use tracing::{Event, Metadata};

use crate::base::audit;

/// The lines of one kind that are written in each [`INTERVAL`].
const LINES_MAX: u64 = 20;
/// The interval after which suppressed lines are reported, and counting starts again.
pub(super) const INTERVAL: Duration = Duration::from_secs(10);
/// The fields that distinguish the kinds of one statement. Their values are enumerations.
const KIND_FIELDS: [&str; 2] = ["cause", "reason_code"];
/// The number of kinds beyond which only the statement distinguishes further ones.
const KINDS_MAX: usize = 1_024;
/// The prefixes of the targets whose lines no MQTT client can cause, and that must be complete.
const UNLIMITED_TARGETS: [&str; 3] = [audit::TARGET, "raft_store::", "node::reload"];

/// Counts the lines of each kind in the current interval.
#[derive(Debug, Default)]
pub(super) struct RateLimit {
    kinds: HashMap<(Identifier, String), Lines>,
    /// The number of lines that were suppressed since the process started.
    pub(super) suppressed: u64,
}

#[derive(Debug)]
struct Lines {
    statement: &'static Metadata<'static>,
    count: u64,
    /// The message of the first suppressed line.
    message: String,
}

/// The lines of one kind that were suppressed in an interval.
#[derive(Debug)]
pub(super) struct Suppressed {
    pub(super) statement: &'static Metadata<'static>,
    /// The message and the fields that define the kind.
    pub(super) kind: String,
    pub(super) lines: u64,
}

/// Returns whether the rate limit applies to the lines of a module or explicit target.
pub(super) fn applies_to(target: &str) -> bool {
    !UNLIMITED_TARGETS.iter().any(|it| target.starts_with(it))
}

impl RateLimit {
    /// Counts a line, and returns whether it may be written.
    pub(super) fn admits(&mut self, event: &Event<'_>) -> bool {
        let statement = event.metadata();
        let mut kind = (statement.callsite(), String::new());
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if KIND_FIELDS.contains(&field.name()) {
                write!(kind.1, " {field}={value:?}").ok();
            }
        });
        if self.kinds.len() >= KINDS_MAX && !self.kinds.contains_key(&kind) {
            kind.1.clear();
        }
        let lines = self.kinds.entry(kind).or_insert_with(|| Lines {
            statement,
            count: 0,
            message: String::new(),
        });
        lines.count += 1;
        if lines.count <= LINES_MAX {
            return true;
        }
        if lines.message.is_empty() {
            event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
                if field.name() == "message" {
                    lines.message = format!("{value:?}");
                }
            });
        }
        self.suppressed += 1;
        false
    }

    /// Starts a new interval, and returns what was suppressed in the previous one.
    pub(super) fn end_interval(&mut self) -> Vec<Suppressed> {
        let exceeded = self.kinds.drain().filter(|(_, it)| it.count > LINES_MAX);
        let suppressed = exceeded.map(|((_, fields), lines)| Suppressed {
            statement: lines.statement,
            kind: lines.message + &fields,
            lines: lines.count - LINES_MAX,
        });
        suppressed.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tracing_subscriber::layer::{Context, SubscriberExt as _};
    use tracing_subscriber::{Layer, Registry};

    use super::*;

    #[derive(Clone, Default)]
    struct Limited(Arc<Mutex<RateLimit>>);

    impl Layer<Registry> for Limited {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, Registry>) {
            self.0.lock().admits(event);
        }
    }

    fn reject(limit: &Limited, causes: impl Iterator<Item = usize>) {
        let subscriber = tracing_subscriber::registry().with(limit.clone());
        tracing::subscriber::with_default(subscriber, || {
            for (client, cause) in causes.enumerate() {
                tracing::info!(client, cause, "rejected");
            }
        });
    }

    #[test]
    fn a_flood_suppresses_only_its_own_kind_until_the_interval_ends() {
        let limit = Limited::default();
        reject(&limit, std::iter::repeat_n(1, 25).chain([2]));
        let suppressed = limit.0.lock().end_interval();
        let suppressed: Vec<_> = suppressed.iter().map(|it| (&*it.kind, it.lines)).collect();
        assert_eq!(suppressed, [("rejected cause=1", 5)]);
        reject(&limit, std::iter::repeat_n(1, 20));
        assert_eq!(limit.0.lock().suppressed, 5);
    }

    #[test]
    fn the_number_of_kinds_is_bounded() {
        let limit = Limited::default();
        reject(&limit, 0..2 * KINDS_MAX);
        assert_eq!(limit.0.lock().kinds.len(), KINDS_MAX + 1);
        assert!(limit.0.lock().suppressed > 0);
    }

    #[test]
    fn the_audit_log_is_not_limited() {
        assert!(!audit::TARGETS.into_iter().any(applies_to));
        assert!(applies_to("node::connection::refusal"));
    }
}
