//! Encoding of what the commands and the records of group queues share.

use std::time::Duration;

use bytes::Bytes;
use session::group::{Grant, Group, MemberId, Outcome, Report, Status};

use super::field::{
    client_id_from_proto, client_id_to_proto, narrow, node_incarnation_from_proto,
    node_incarnation_to_proto, present, shard_from_proto,
};
use super::message::{filter_from_proto, qos_from_proto};
use super::proto::{MemberStatus, OutcomeKind, joiner};
use super::{EncodingError, proto};
use crate::model::lending::Joiner;

/// Converts each element of a repeated field.
pub(super) fn all<P, T, C: FromIterator<T>>(
    items: Vec<P>,
    convert: impl FnMut(P) -> Result<T, EncodingError>,
) -> Result<C, EncodingError> {
    items.into_iter().map(convert).collect()
}

pub(super) fn group_from_proto(field: &'static str, bytes: Bytes) -> Result<Group, EncodingError> {
    filter_from_proto(field, bytes).map(Group::new)
}

pub(super) fn joiner_to_proto(joiner: Joiner) -> proto::Joiner {
    let kind = match joiner {
        Joiner::Shard(shard) => joiner::Kind::Shard(shard.0.into()),
        Joiner::Node(node, incarnation) => {
            joiner::Kind::Node(node_incarnation_to_proto(node, incarnation))
        }
    };
    proto::Joiner { kind: Some(kind) }
}

pub(super) fn joiner_from_proto(joiner: proto::Joiner) -> Result<Joiner, EncodingError> {
    match present("Joiner.kind", joiner.kind)? {
        joiner::Kind::Shard(shard) => shard_from_proto("Joiner.shard", shard).map(Joiner::Shard),
        joiner::Kind::Node(node) => {
            node_incarnation_from_proto(node).map(|(node, of)| Joiner::Node(node, of))
        }
    }
}

pub(super) fn member_id_to_proto(id: MemberId) -> proto::MemberId {
    proto::MemberId {
        shard: id.shard.into(),
        is_hosted: id.is_hosted,
        epoch: id.epoch,
    }
}

pub(super) fn member_id_from_proto(id: proto::MemberId) -> Result<MemberId, EncodingError> {
    Ok(MemberId {
        shard: narrow("MemberId.shard", id.shard)?,
        is_hosted: id.is_hosted,
        epoch: id.epoch,
    })
}

pub(super) fn status_to_proto(status: Status) -> i32 {
    i32::from(match status {
        Status::Connected => MemberStatus::Connected,
        Status::Stalled => MemberStatus::Stalled,
        Status::Offline => MemberStatus::Offline,
        Status::Ended => MemberStatus::Ended,
    })
}

pub(super) fn status_from_proto(field: &'static str, status: i32) -> Result<Status, EncodingError> {
    match MemberStatus::try_from(status).unwrap_or_default() {
        MemberStatus::Unspecified => Err(EncodingError::Missing { field }),
        MemberStatus::Connected => Ok(Status::Connected),
        MemberStatus::Stalled => Ok(Status::Stalled),
        MemberStatus::Offline => Ok(Status::Offline),
        MemberStatus::Ended => Ok(Status::Ended),
    }
}

pub(super) fn grant_to_proto((group, grant): (&Group, &Grant)) -> proto::Grant {
    proto::Grant {
        group: group.to_bytes(),
        qos: grant.qos.as_u8().into(),
        is_suspended: grant.is_suspended,
    }
}

pub(super) fn grant_from_proto(grant: proto::Grant) -> Result<(Group, Grant), EncodingError> {
    let (qos, is_suspended) = (qos_from_proto("Grant.qos", grant.qos)?, grant.is_suspended);
    Ok((
        group_from_proto("Grant.group", grant.group)?,
        Grant { qos, is_suspended },
    ))
}

pub(super) fn report_to_proto(member: MemberId, report: &Report) -> proto::MemberReport {
    proto::MemberReport {
        member: Some(member_id_to_proto(member)),
        generation: report.generation,
        seen: report.seen,
        limit: report.limit,
        status: status_to_proto(report.status),
        grants: report
            .grants
            .as_ref()
            .map(|(client_id, grants)| proto::Grants {
                client_id: client_id_to_proto(client_id),
                grants: grants
                    .iter()
                    .filter_map(|(group, it)| Some(grant_to_proto((group, it.as_ref()?))))
                    .collect(),
                ended: grants
                    .iter()
                    .filter(|(_, it)| it.is_none())
                    .map(|(group, _)| group.to_bytes())
                    .collect(),
            }),
        outcomes: report
            .outcomes
            .iter()
            .copied()
            .map(outcome_to_proto)
            .collect(),
    }
}

pub(super) fn report_from_proto(
    report: proto::MemberReport,
) -> Result<(MemberId, Report), EncodingError> {
    let grants = report.grants.map(|it| {
        let client_id = client_id_from_proto("Grants.client_id", &it.client_id)?;
        let changed: Vec<_> = all(it.grants, grant_from_proto)?;
        let ended: Vec<_> = all(it.ended, |it| group_from_proto("Grants.ended", it))?;
        let changed = changed.into_iter().map(|(group, it)| (group, Some(it)));
        let grants = changed.chain(ended.into_iter().map(|group| (group, None)));
        Ok::<_, EncodingError>((client_id, grants.collect()))
    });
    let member = member_id_from_proto(present("MemberReport.member", report.member)?)?;
    let report = Report {
        generation: report.generation,
        seen: report.seen,
        limit: report.limit,
        status: status_from_proto("MemberReport.status", report.status)?,
        grants: grants.transpose()?,
        outcomes: all(report.outcomes, outcome_from_proto)?,
    };
    Ok((member, report))
}

fn outcome_to_proto((number, outcome): (u64, Outcome)) -> proto::LoanOutcome {
    let (kind, keep) = match outcome {
        Outcome::Done => (OutcomeKind::Done, Duration::ZERO),
        Outcome::Unsent => (OutcomeKind::Unsent, Duration::ZERO),
        Outcome::Failed => (OutcomeKind::Failed, Duration::ZERO),
        Outcome::Declined { keep } => (OutcomeKind::Declined, keep),
    };
    proto::LoanOutcome {
        number,
        kind: kind.into(),
        keep_ms: keep.as_millis().try_into().unwrap_or(u64::MAX),
    }
}

fn outcome_from_proto(outcome: proto::LoanOutcome) -> Result<(u64, Outcome), EncodingError> {
    let kind = match outcome.kind() {
        OutcomeKind::Unspecified => {
            return Err(EncodingError::Missing {
                field: "LoanOutcome.kind",
            });
        }
        OutcomeKind::Done => Outcome::Done,
        OutcomeKind::Unsent => Outcome::Unsent,
        OutcomeKind::Failed => Outcome::Failed,
        OutcomeKind::Declined => Outcome::Declined {
            keep: Duration::from_millis(outcome.keep_ms),
        },
    };
    Ok((outcome.number, kind))
}
