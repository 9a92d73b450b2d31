//! Finds stalled connections by comparing samples of their progress.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_store::ConnectionId;

/// The connections that waited at the last sample. A mark of type `M` changes with any progress.
pub(super) struct Waiting<M> {
    /// The mark of each connection, and since when the connection has had that mark.
    marks: BTreeMap<ConnectionId, (M, Instant)>,
    stalled_after: Duration,
}

impl<M: PartialEq> Waiting<M> {
    pub(super) fn new(stalled_after: Duration) -> Self {
        Self {
            marks: BTreeMap::new(),
            stalled_after,
        }
    }

    /// Replaces the waiting connections, and returns those whose mark has lasted too long.
    pub(super) fn update(
        &mut self,
        marks: Vec<(ConnectionId, M)>,
        now: Instant,
    ) -> Vec<ConnectionId> {
        let mut before = std::mem::take(&mut self.marks);
        let mut stalled = Vec::new();
        for (connection, mark) in marks {
            let same = before
                .remove(&connection)
                .filter(|(known, _)| *known == mark);
            let since = same.map_or(now, |(_, since)| since);
            if now.saturating_duration_since(since) >= self.stalled_after {
                stalled.push(connection);
            }
            self.marks.insert(connection, (mark, since));
        }
        stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_stalled_only_while_it_keeps_one_mark() {
        let (start, mut waiting) = (Instant::now(), Waiting::new(Duration::from_secs(10)));
        let mut stalled = |seconds, marks: &[(u64, char)]| -> Vec<u64> {
            let marks = marks.iter().map(|(id, mark)| (ConnectionId(*id), *mark));
            let stalled = waiting.update(marks.collect(), start + Duration::from_secs(seconds));
            stalled.into_iter().map(|id| id.0).collect()
        };
        assert!(stalled(0, &[(1, 'a'), (2, 'a'), (3, 'a')]).is_empty());
        assert!(stalled(9, &[(1, 'a'), (2, 'b')]).is_empty());
        assert_eq!(stalled(10, &[(1, 'a'), (2, 'b'), (3, 'a')]), [1]);
        assert_eq!(stalled(19, &[(1, 'b'), (2, 'b'), (3, 'a')]), [2]);
    }
}
