//! Waiters for a command's response or a live message's receipt: either a connection, notified by
//! mail, or a task of the node.

use std::sync::Arc;

use raft_store::{Response, Waiter};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::delivery::mailbox::{Mail, Mailbox};
use crate::delivery::receipt_window::Room;
use crate::delivery::shared::{Claim, count_unqueued};
use crate::delivery::write_budget::Charge;

/// Waits for the response to a command.
#[derive(Debug)]
pub(crate) enum CommandWaiter {
    /// A connection, which identifies the command by `tag`.
    Connection {
        /// Mailbox of the connection that waits.
        mailbox: Arc<Mailbox>,
        /// Tag of the command.
        tag: u64,
        /// When the PUBLISH that the command forwards arrived.
        since: Option<Instant>,
    },
    /// A message for a group, whose publisher does not wait.
    Shared,
    /// An outbox item that this node is claiming for a member.
    Claim(Box<Claim>),
    /// A task that waits for the response.
    Task(oneshot::Sender<Response>),
    /// The response is ignored.
    None,
}

impl Waiter for CommandWaiter {
    fn answered(self, index: u64, response: Response) {
        match self {
            Self::Connection { mailbox, tag, .. } => {
                mailbox.push(Mail::Answer {
                    tag,
                    index,
                    response,
                });
            }
            Self::Shared => count_unqueued(&response),
            Self::Claim(claimed) => claimed.answered(&response),
            // The task may have stopped waiting, in which case the response is not needed.
            Self::Task(task) => drop(task.send(response)),
            Self::None => {}
        }
    }

    fn deferred(&mut self) {
        if let Self::Connection { mailbox, tag, .. } = self {
            mailbox.push(Mail::Held { tag: *tag });
        }
    }

    fn fanned_out(self, index: u64, rejected: bool) {
        if let Self::Connection { mailbox, tag, .. } = self {
            mailbox.push(Mail::FannedOut { tag, rejected });
        } else {
            let matched = 1;
            self.answered(index, Response::Published { matched, rejected });
        }
    }
}

impl CommandWaiter {
    /// Returns when the PUBLISH that the command forwards arrived.
    pub(crate) fn since(&self) -> Option<Instant> {
        match self {
            Self::Connection { since, .. } => *since,
            Self::Shared | Self::Claim(_) | Self::Task(_) | Self::None => None,
        }
    }
}

/// A command that its shard has yet to commit.
#[derive(Debug)]
pub(crate) struct Proposed {
    pub(crate) waiter: CommandWaiter,
    /// The part of the write budget that the command's message takes.
    pub(crate) charge: Option<Charge>,
}

impl Waiter for Proposed {
    fn answered(self, index: u64, response: Response) {
        drop(self.charge);
        self.waiter.answered(index, response);
    }

    fn is_message(&self) -> bool {
        self.charge.is_some()
    }

    /// Pending fan-outs have a bound of their own.
    fn deferred(&mut self) {
        self.charge = None;
        self.waiter.deferred();
    }

    fn fanned_out(self, index: u64, rejected: bool) {
        self.waiter.fanned_out(index, rejected);
    }
}

/// Waits for a peer's receipt of a live message, or for a slow subscriber to catch up.
#[derive(Debug)]
pub(crate) enum LiveWaiter {
    /// A connection, which identifies the PUBLISH by `tag`.
    Connection { mailbox: Arc<Mailbox>, tag: u64 },
    /// The message is already acknowledged, and takes room in the peer's receipt window until this is dropped.
    Window { _room: Room },
}

impl LiveWaiter {
    /// Creates a waiter for the PUBLISH identified by `tag`.
    pub(crate) fn new(mailbox: Arc<Mailbox>, tag: u64) -> Self {
        Self::Connection { mailbox, tag }
    }

    /// Reports that the peer has received the message, or that its incarnation has ended.
    pub(crate) fn received(self) {
        if let Self::Connection { mailbox, tag } = self {
            mailbox.push(Mail::Received { tag });
        }
    }

    /// Reports that the peer has received the message but is delaying the acknowledgement;
    /// `released` follows.
    pub(crate) fn held(&self) {
        if let Self::Connection { mailbox, tag } = self {
            mailbox.push(Mail::Held { tag: *tag });
        }
    }

    /// Reports that the acknowledgement is no longer delayed.
    pub(crate) fn released(self) {
        if let Self::Connection { mailbox, tag } = self {
            mailbox.push(Mail::Released { tag });
        }
    }
}
