//! A connection's share of the subscriptions that its node may have in progress.
//!
//! Other clients may wait for a permit, so a connection never keeps one while it waits for its own client.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Waker};

use codec::PacketType;
use futures::FutureExt as _;
use futures::future::{BoxFuture, MaybeDone, maybe_done};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::coop::unconstrained;

use crate::connection::Connection;

type Request = MaybeDone<BoxFuture<'static, Option<OwnedSemaphorePermit>>>;

/// The permits of a connection that is subscribing.
#[derive(Default)]
pub(in crate::connection) struct Permits {
    /// The request for the SUBSCRIBE at the start of the input. The mutex only makes the future `Sync`.
    next: Mutex<Option<Request>>,
    /// The permits of the SUBSCRIBEs that some node has yet to apply, by tag.
    held: BTreeMap<u64, OwnedSemaphorePermit>,
}

impl fmt::Debug for Permits {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.held.fmt(formatter)
    }
}

impl Connection {
    /// Returns whether the next packet is a SUBSCRIBE that waits for its permit, which wakes the connection.
    pub(in crate::connection) fn awaits_permit(&mut self) -> bool {
        if self.wire.peek().packet_type() != Some(PacketType::Subscribe) {
            return false;
        }
        let Some(count) = self.subscriptions_in_next_packet() else {
            return false;
        };
        let permits = self.subscriptions.permits.get_or_insert_default();
        let request = permits.next.get_mut().get_or_insert_with(|| {
            let permit = self
                .broker
                .resources
                .overload
                .subscription_permits
                .acquire(count);
            maybe_done(unconstrained(permit).boxed())
        });
        let waker = Waker::from(Arc::clone(&self.mailbox));
        request
            .poll_unpin(&mut Context::from_waker(&waker))
            .is_pending()
    }

    /// Gives up the permit of the next packet, which must wait for something else.
    pub(in crate::connection) fn cancel_permit(&mut self) {
        if let Some(permits) = &mut self.subscriptions.permits {
            *permits.next.get_mut() = None;
        }
    }

    /// Keeps the permit of the current packet under its tag.
    pub(super) fn hold_permit(&mut self, tag: u64) {
        if let Some(permits) = &mut self.subscriptions.permits
            && let Some(MaybeDone::Done(Some(permit))) = permits.next.get_mut().take()
        {
            permits.held.insert(tag, permit);
        }
    }

    pub(super) fn release_permit(&mut self, tag: u64) {
        let Some(permits) = &mut self.subscriptions.permits else {
            return;
        };
        permits.held.remove(&tag);
        if permits.held.is_empty() && permits.next.get_mut().is_none() {
            self.subscriptions.permits = None;
        }
    }
}
