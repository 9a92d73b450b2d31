//! The commands and records of the queues of shared subscriptions (decision 0072).

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use codec::{ClientId, Message, Qos, TopicName};
use session::group::{BorrowerState, Entry, Group, GroupRow, Member, MemberId, Report, Seat};

use crate::model::command::Targets;
use crate::model::ids::{Epoch, Holder, Incarnation, NodeId, ShardId};

/// A command for the queues. All but `Start` require that the shard has started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupCommand {
    /// The shard starts to use the queues, shard 0 before the others.
    Start {
        /// The number of shards.
        shards: u16,
    },
    /// Shard 0: every member of a shard or node has reported.
    Joined(Joiner),
    /// Makes borrowers of sessions that were members before the start.
    Enroll(Vec<ClientId>),
    /// Shard 0: declares a group, changes its declaration, or removes it.
    Declare(Group, Option<Declaration>),
    /// Shard 0: the report of a connection that borrows.
    Report(Holder, MemberId, Report),
    /// Shard 0: reports of another shard's sessions. Each is taken once.
    TakeReports {
        /// The shard of the sessions.
        source: ShardId,
        /// The number of the first report. The others follow without gaps.
        first: u64,
        /// The reports, each with its member.
        reports: Vec<(MemberId, Report)>,
    },
    /// Shard 0 has taken this shard's reports up to a number.
    ReportsTaken(u64),
    /// Loans for the sessions of this shard, which may be repeated.
    Borrow(Vec<SentLoan>),
    /// Records whether a hosted member has stopped acknowledging or reading.
    SetStalled {
        /// The member.
        client_id: ClientId,
        /// Epoch of its open connection.
        epoch: Epoch,
        /// Whether it has long acknowledged nothing.
        is_stalled: bool,
    },
    /// An offline member gives up its unacknowledged QoS 1 messages of a group.
    Return {
        /// The member.
        client_id: ClientId,
        /// Epoch of its last connection; nothing returns if it has connected since.
        epoch: Epoch,
        /// The group.
        group: Group,
    },
    /// Shard 0: atomically removes a dead job and forwards its dead letter.
    Bury {
        /// The group of the job.
        group: Group,
        /// Its position.
        position: u64,
        /// The dead letter.
        message: Message,
        /// The destinations of the dead letter.
        targets: Targets,
    },
}

/// A shard or node that may have had members before the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Joiner {
    /// A shard, for its hosted sessions and declared groups.
    Shard(ShardId),
    /// An incarnation of a node, for its connections.
    Node(NodeId, Incarnation),
}

/// The settings of a declared group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declaration {
    /// The most messages that wait for a member.
    pub messages_max: u32,
    /// Their greatest size.
    pub bytes_max: u64,
    /// Where jobs are published that no member takes, and after how many failed deliveries.
    pub dead_letters: Option<(TopicName, NonZeroU32)>,
}

/// A loan in transit to another shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentLoan {
    /// The client of the member.
    pub client_id: ClientId,
    /// The member.
    pub member: MemberId,
    /// [`Loan::generation`](session::group::Loan::generation).
    pub generation: u64,
    /// [`Loan::number`](session::group::Loan::number).
    pub number: u64,
    /// The group of the job.
    pub group: Group,
    /// The QoS at which it is sent.
    pub qos: Qos,
    /// The message as it was published.
    pub message: Message,
    /// Remaining lifetime in milliseconds.
    pub expires_in_ms: Option<u64>,
}

/// The state of a shard that has started, apart from its groups and members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LendingStatus {
    /// Shard 0: those that have not joined. No group ends until all have.
    pub awaited: BTreeSet<Joiner>,
    /// Other shards: the number of the newest report.
    pub last_report: u64,
    /// Shard 0: the number of the last report that was taken from each shard.
    pub taken: BTreeMap<ShardId, u64>,
    /// Shard 0, from cluster version 9: whether backlogs are moving from members to their groups.
    pub is_migrating: bool,
}

/// Identifies one row. The order of the variants is the order on disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LendingKey {
    /// Exists once the shard has started.
    Status,
    /// Shard 0: a group.
    Group(Group),
    /// Shard 0: a member.
    Member(MemberId),
    /// Shard 0: a job that has left the queue of its group, by position.
    Job(Group, u64),
    /// The borrower of a hosted session.
    Borrower(ClientId),
    /// Other shards: a report that shard 0 may not have taken, by number.
    Report(u64),
    /// Shard 0, from cluster version 9: the seat of a member in a group.
    Seat(MemberId, Group),
}

/// The value under a [`LendingKey`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LendingRecord {
    /// The state of the shard.
    Status(LendingStatus),
    /// A group, and its dead-letter topic.
    Group(GroupRow, Option<TopicName>),
    /// A member, and its connection unless it is hosted.
    Member(Member, Option<Holder>),
    /// A job.
    Job(Entry),
    /// A borrower, and its ID as a member.
    Borrower(MemberId, BorrowerState),
    /// A report, and its member.
    Report(MemberId, Report),
    /// A seat.
    Seat(Seat),
}
