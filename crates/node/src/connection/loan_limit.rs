//! Limits the loans of a worker with long shared filters below cluster version 9.
//!
//! From that version the lender applies the limit. Before, every replica must lend as 0.2.0 does, so
//! the worker's connection offers a smaller window instead.

use codec::{ClientId, TopicFilter};
use session::Subscription;
use session::internal::loans_max;

use crate::cluster::Cluster;
use crate::connection::Connection;
use crate::connection::end::End;

/// Stands for a worker without such a limit.
pub(super) const UNLIMITED: u16 = u16::MAX;

/// Returns the limit for a connection that resumes the session of a client.
pub(super) fn of_stored_session(cluster: &Cluster, client_id: &ClientId) -> u16 {
    if cluster.logs_messages() {
        return UNLIMITED;
    }
    let shard = cluster.shards.shard(cluster.shard_of(client_id));
    shard.map_or(UNLIMITED, |shard| {
        shard.with_machine(|machine| machine.loans_max(client_id))
    })
}

impl Connection {
    /// Lowers the limit for new subscriptions. This must precede them, because a group with a backlog
    /// fills the window in the entry that subscribes.
    pub(super) fn limit_loans_for(
        &mut self,
        accepted: &[(TopicFilter, Subscription)],
    ) -> Result<(), End> {
        if self.broker.cluster.logs_messages() {
            return Ok(());
        }
        let filters = accepted.iter().map(|(filter, _)| filter);
        self.client.loans_max = self.client.loans_max.min(loans_max(filters));
        self.apply_loan_limit()
    }

    /// Passes the limit on to a hosted session, and lifts it once the upgrade is finalized.
    pub(super) fn apply_loan_limit(&mut self) -> Result<(), End> {
        if self.client.loans_max == UNLIMITED {
            return Ok(());
        }
        if self.broker.cluster.logs_messages() {
            self.client.loans_max = UNLIMITED;
        }
        match self.sender.limit_window(self.client.loans_max) {
            Some(request) => self.execute(request, None),
            None => Ok(()),
        }
    }
}
