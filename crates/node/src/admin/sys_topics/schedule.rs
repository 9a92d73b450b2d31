//! Decides when changed statistics are worth a write to the disk of every node. Performs no I/O.

use std::time::Duration;

/// The interval between updates while only values change that nobody subscribes to, and that time and
/// pings change too.
const IDLE_INTERVAL: Duration = Duration::from_mins(5);

/// The last update.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    at: Duration,
    connections_opened: u64,
}

impl Schedule {
    /// Returns whether to publish the `changed` topics now, and records that update.
    pub(super) fn is_due<'a>(
        &mut self,
        now: Duration,
        connections_opened: u64,
        mut changed: impl Iterator<Item = &'a str>,
        has_subscriber: impl Fn(&str) -> bool,
    ) -> bool {
        let is_due = now.saturating_sub(self.at) >= IDLE_INTERVAL
            || connections_opened != self.connections_opened
            || changed.any(|topic| !changes_when_idle(topic) || has_subscriber(topic));
        if is_due {
            *self = Self {
                at: now,
                connections_opened,
            };
        }
        is_due
    }
}

/// The number of retained messages includes these topics, so an update can change it. Load averages
/// decay for an hour after the last message.
fn changes_when_idle(topic: &str) -> bool {
    let parts = ["/uptime", "/messages/", "/bytes/", "/retained messages/"];
    let is_traffic = parts.iter().any(|part| topic.contains(part));
    topic.contains("/load/") || (is_traffic && !topic.contains("/publish/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_activity_a_subscriber_or_the_idle_interval_causes_an_update() {
        let idle = [
            "$SYS/node/1/uptime",
            "$SYS/broker/bytes/sent",
            "$SYS/broker/retained messages/count",
            "$SYS/broker/load/connections/1min",
            "$SYS/broker/load/publish/received/15min",
        ];
        let mut schedule = Schedule::default();
        let mut is_due = |second, opened, more: &[&'static str], read: &str| {
            let changed = idle.iter().chain(more).copied();
            schedule.is_due(Duration::from_secs(second), opened, changed, |it| {
                it == read
            })
        };
        assert!(!is_due(299, 0, &[], "$SYS/broker/version"));
        assert!(is_due(300, 0, &[], ""));
        assert!(!is_due(310, 0, &["$SYS/broker/messages/received"], ""));
        assert!(is_due(320, 0, &[], "$SYS/node/1/uptime"));
        assert!(is_due(330, 1, &[], ""));
        assert!(!is_due(340, 1, &[], ""));
        for topic in [
            "$SYS/broker/publish/messages/sent",
            "$SYS/broker/subscriptions/count",
            "$SYS/node/2/up",
        ] {
            assert!(is_due(350, 1, &[topic], ""), "{topic}");
        }
    }
}
