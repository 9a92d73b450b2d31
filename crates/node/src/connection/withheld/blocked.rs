//! Drops the messages that are withheld without a known ACL change, if they block others.
//!
//! After a restart, a node cannot tell a backlog that was just denied from one that was never
//! allowed. It keeps that backlog only while this costs nothing: no allowed message waits behind it,
//! and no new message fills the queue.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::task::block_in_place;
use tokio::time::Instant;

use super::Withheld;
use crate::connection::Connection;
use crate::connection::session_store::{HostedSession, SessionStore};
use crate::connection::window::sets_windows;
use crate::metrics::causes::LossCause;

/// The number of queued messages that are examined before yielding to other tasks.
const PAGE: usize = 128;
/// How often the queue is checked for new messages, which do not wake a blocked connection.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The search of the queue for a message that must not wait.
#[derive(Debug, Default)]
pub(super) struct QueueSearch {
    /// The first position that has not been examined.
    next: u64,
    /// The position of the last message that was found.
    pub(super) found: u64,
    /// When the search continues. `None` while the window is not blocked.
    pub(super) resume_at: Option<Instant>,
}

impl Connection {
    /// Frees the window if only withheld messages fill it, and a queued message must not wait.
    pub(super) fn unblock_window(&mut self) {
        let SessionStore::Hosted(HostedSession {
            withheld: Some(withheld),
            window,
            sent_position,
            ..
        }) = &mut self.session_store
        else {
            return;
        };
        let (client, window) = (&self.client, usize::from(*window));
        let is_blocked = withheld.assumed > 0
            && withheld.messages.len() >= window.saturating_add(withheld.extra_window)
            && client.rights.may_receive_some()
            && (withheld.wanted_extra_window() == withheld.extra_window
                || !sets_windows(&self.broker, client.shard));
        let search = &mut withheld.search;
        let Some(shard) = self
            .broker
            .shards
            .shard(client.shard)
            .filter(|_| is_blocked)
        else {
            search.resume_at = None;
            return;
        };
        let now = Instant::now();
        if search.resume_at.is_some_and(|at| at > now) {
            return;
        }
        let from = search.next.max(sent_position.saturating_add(1));
        let page =
            shard.with_machine(|machine| machine.deliveries_from(&client.client_id, from, PAGE));
        let page = page.unwrap_or_default();
        let is_allowed = |body| {
            let stored = shard.message(body);
            stored.is_some_and(|stored| client.rights.may_receive(&stored.message.topic))
        };
        let found = block_in_place(|| {
            page.iter().find(|(position, delivery)| {
                *position >= withheld.backlog_end || is_allowed(delivery.body)
            })
        });
        if let Some(&(position, _)) = found {
            (search.next, search.found, search.resume_at) = (position, position, None);
            return self.drop_assumed(window);
        }
        search.next = page.last().map_or(from, |(last, _)| last.saturating_add(1));
        search.resume_at = Some(if page.is_empty() {
            now + POLL_INTERVAL
        } else {
            now
        });
    }

    /// Drops the newest `count` messages that are withheld without a known change.
    fn drop_assumed(&mut self, count: usize) {
        let SessionStore::Hosted(hosted) = &mut self.session_store else {
            return;
        };
        let Some(withheld) = hosted.withheld.as_deref_mut() else {
            return;
        };
        let assumed = withheld.messages.iter().filter(|(_, it)| it.is_assumed);
        let mut assumed: Vec<_> = assumed
            .map(|(id, it)| (Reverse(it.position), *id))
            .collect();
        assumed.sort_unstable();
        let newest = assumed.into_iter().take(count);
        let dropped: Vec<_> = newest
            .filter_map(|(_, id)| Some((id, withheld.remove(id)?)))
            .collect();
        for (packet_id, message) in dropped {
            self.client.message_dropped(&message.topic, LossCause::Acl);
            self.complete_dropped(message.position, packet_id, message.delivery.qos);
        }
    }
}

impl Withheld {
    /// Returns whether withholding the message at `position` would delay one that must not wait.
    pub(super) fn would_block(&self, position: u64) -> bool {
        position < self.search.found && self.messages.len() >= self.extra_window
    }
}
