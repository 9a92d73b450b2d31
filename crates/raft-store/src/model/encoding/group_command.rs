//! Encoding of the commands for the queues of shared subscriptions.

use std::num::NonZeroU32;

use super::field::{
    client_epoch_from_proto, client_epoch_to_proto, client_id_from_proto, client_id_to_proto,
    holder_from_proto, holder_to_proto, invalid, narrow, present, shard_from_proto,
};
use super::loans::{
    all, group_from_proto, joiner_from_proto, joiner_to_proto, member_id_from_proto,
    member_id_to_proto, report_from_proto, report_to_proto,
};
use super::message::{message_from_proto, message_to_proto, qos_from_proto, topic_from_proto};
use super::outbox::{
    nodes_from_proto, nodes_to_proto, shards_from_proto, shards_to_proto, shared_from_proto,
    shared_to_proto,
};
use super::proto::group_command::Kind;
use super::{EncodingError, proto};
use crate::model::command::Targets;
use crate::model::lending::{Declaration, GroupCommand, LoanBody, SentLoan};

pub(super) fn group_command_to_proto(command: &GroupCommand) -> proto::GroupCommand {
    let kind = match command {
        GroupCommand::Start { shards } => Kind::Start((*shards).into()),
        GroupCommand::Joined(joiner) => Kind::Joined(joiner_to_proto(*joiner)),
        GroupCommand::Enroll(clients) => Kind::Enroll(proto::Enroll {
            client_ids: clients.iter().map(client_id_to_proto).collect(),
        }),
        GroupCommand::Declare(group, declaration) => Kind::Declare(proto::DeclareGroup {
            group: group.to_bytes(),
            declaration: declaration.as_ref().map(declaration_to_proto),
        }),
        GroupCommand::Report(holder, member, report) => Kind::Report(proto::ConnectionReport {
            holder: Some(holder_to_proto(*holder)),
            report: Some(report_to_proto(*member, report)),
        }),
        GroupCommand::TakeReports {
            source,
            first,
            reports,
        } => Kind::TakeReports(proto::TakeReports {
            source: source.0.into(),
            first: *first,
            reports: reports
                .iter()
                .map(|(id, it)| report_to_proto(*id, it))
                .collect(),
        }),
        GroupCommand::WithdrawDeclines(it) => Kind::WithdrawDeclines(client_id_to_proto(it)),
        GroupCommand::ReportsTaken(upto) => Kind::ReportsTaken(*upto),
        GroupCommand::Borrow(loans) => Kind::Borrow(proto::Borrow {
            loans: loans.iter().map(loan_to_proto).collect(),
        }),
        GroupCommand::SetStalled {
            client_id,
            epoch,
            is_stalled,
        } => Kind::SetStalled(proto::SetStalled {
            connection: Some(client_epoch_to_proto(client_id, *epoch)),
            is_stalled: *is_stalled,
        }),
        GroupCommand::Return {
            client_id,
            epoch,
            group,
        } => Kind::ReturnJobs(proto::ReturnJobs {
            connection: Some(client_epoch_to_proto(client_id, *epoch)),
            group: group.to_bytes(),
        }),
        GroupCommand::DeadLetter {
            group,
            position,
            message,
            targets,
        } => Kind::Bury(proto::Bury {
            group: group.to_bytes(),
            position: *position,
            message: Some(message_to_proto(message)),
            shards: shards_to_proto(&targets.shards),
            nodes: nodes_to_proto(&targets.nodes),
            shared: shared_to_proto(&targets.shared),
        }),
    };
    proto::GroupCommand { kind: Some(kind) }
}

pub(super) fn group_command_from_proto(
    command: proto::GroupCommand,
) -> Result<GroupCommand, EncodingError> {
    Ok(match present("GroupCommand.kind", command.kind)? {
        Kind::Start(shards) => GroupCommand::Start {
            shards: narrow("GroupCommand.start", shards)?,
        },
        Kind::Joined(joiner) => GroupCommand::Joined(joiner_from_proto(joiner)?),
        Kind::Enroll(enroll) => GroupCommand::Enroll(all(enroll.client_ids, |it| {
            client_id_from_proto("Enroll.client_ids", &it)
        })?),
        Kind::Declare(declare) => GroupCommand::Declare(
            group_from_proto("DeclareGroup.group", declare.group)?,
            declare
                .declaration
                .map(declaration_from_proto)
                .transpose()?,
        ),
        Kind::Report(it) => {
            let holder = holder_from_proto(present("ConnectionReport.holder", it.holder)?)?;
            let (member, report) =
                report_from_proto(present("ConnectionReport.report", it.report)?)?;
            GroupCommand::Report(holder, member, report)
        }
        Kind::TakeReports(take) => GroupCommand::TakeReports {
            source: shard_from_proto("TakeReports.source", take.source)?,
            first: take.first,
            reports: all(take.reports, report_from_proto)?,
        },
        Kind::WithdrawDeclines(it) => GroupCommand::WithdrawDeclines(client_id_from_proto(
            "GroupCommand.withdraw_declines",
            &it,
        )?),
        Kind::ReportsTaken(upto) => GroupCommand::ReportsTaken(upto),
        Kind::Borrow(borrow) => GroupCommand::Borrow(all(borrow.loans, loan_from_proto)?),
        Kind::SetStalled(set) => {
            let (client_id, epoch) =
                client_epoch_from_proto(&present("SetStalled.connection", set.connection)?)?;
            GroupCommand::SetStalled {
                client_id,
                epoch,
                is_stalled: set.is_stalled,
            }
        }
        Kind::ReturnJobs(it) => {
            let (client_id, epoch) =
                client_epoch_from_proto(&present("ReturnJobs.connection", it.connection)?)?;
            GroupCommand::Return {
                client_id,
                epoch,
                group: group_from_proto("ReturnJobs.group", it.group)?,
            }
        }
        Kind::Bury(bury) => GroupCommand::DeadLetter {
            group: group_from_proto("Bury.group", bury.group)?,
            position: bury.position,
            message: message_from_proto(present("Bury.message", bury.message)?)?,
            targets: Targets {
                shards: shards_from_proto("Bury.shards", bury.shards)?,
                nodes: nodes_from_proto(bury.nodes)?,
                shared: shared_from_proto(bury.shared)?,
            },
        },
    })
}

fn declaration_to_proto(declaration: &Declaration) -> proto::Declaration {
    let dead_letters = declaration.dead_letters.as_ref();
    proto::Declaration {
        messages_max: declaration.messages_max,
        bytes_max: declaration.bytes_max,
        dead_letter_topic: dead_letters.map(|(topic, _)| topic.to_bytes()),
        deliveries_max: dead_letters.map_or(0, |(_, max)| max.get()),
    }
}

fn declaration_from_proto(declaration: proto::Declaration) -> Result<Declaration, EncodingError> {
    let dead_letters = declaration.dead_letter_topic.map(|topic| {
        let max = NonZeroU32::new(declaration.deliveries_max)
            .ok_or_else(|| invalid("Declaration.deliveries_max", 0_u32))?;
        Ok::<_, EncodingError>((
            topic_from_proto("Declaration.dead_letter_topic", topic)?.detached(),
            max,
        ))
    });
    Ok(Declaration {
        messages_max: declaration.messages_max,
        bytes_max: declaration.bytes_max,
        dead_letters: dead_letters.transpose()?,
    })
}

fn loan_to_proto(loan: &SentLoan) -> proto::SentLoan {
    let (message, expires_in_ms, same_as) = match &loan.body {
        LoanBody::Carried(message, left_ms) => (Some(message_to_proto(message)), *left_ms, None),
        LoanBody::SameAs(index) => (None, None, Some(*index)),
    };
    proto::SentLoan {
        client_id: client_id_to_proto(&loan.client_id),
        member: Some(member_id_to_proto(loan.member)),
        generation: loan.generation,
        number: loan.number,
        group: loan.group.to_bytes(),
        qos: loan.qos.as_u8().into(),
        message,
        expires_in_ms,
        same_as,
    }
}

fn loan_from_proto(loan: proto::SentLoan) -> Result<SentLoan, EncodingError> {
    let body = if let Some(index) = loan.same_as {
        LoanBody::SameAs(index)
    } else {
        let message = message_from_proto(present("SentLoan.message", loan.message)?)?;
        LoanBody::Carried(Box::new(message), loan.expires_in_ms)
    };
    Ok(SentLoan {
        client_id: client_id_from_proto("SentLoan.client_id", &loan.client_id)?,
        member: member_id_from_proto(present("SentLoan.member", loan.member)?)?,
        generation: loan.generation,
        number: loan.number,
        group: group_from_proto("SentLoan.group", loan.group)?,
        qos: qos_from_proto("SentLoan.qos", loan.qos)?,
        body,
    })
}
