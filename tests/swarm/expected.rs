//! The known faults of the broker, which do not fail a round.
//!
//! Each entry explains messages under conditions that are as narrow as its fault. The change that fixes a
//! fault deletes its entry; a durable queue for every shared subscription removes all of these.

use std::collections::BTreeSet;

use codec::Qos;

use crate::balance::{Books, Cause, SLACK};
use crate::ledger::{Connection, Ledger};
use crate::verdict::{Rule, Violation, uncounted};
use crate::workload::{Departure, FaultKind, Kind, Workload};

/// The name of a fault, and whether it explains the loss of a group's message with this number.
type Loss = (&'static str, fn(&Books<'_>, usize) -> bool);

const LOSSES: [Loss; 5] = [
    (
        "an undeclared group keeps a message only on the nodes of its publisher and its clean member",
        |books, number| {
            let sent = books.sent[number];
            let mut faults = books.ledger.faults.iter();
            books.recipient.kind == Kind::Group
                && had_failed_clean_member(books, number)
                && faults
                    .any(|it| it.kind.is_outage() && it.node == sent.node && sent.at < it.span.end)
        },
    ),
    (
        "the failure of a node drops the unsent QoS 2 messages of its clean members",
        |books, number| {
            books.stream.qos == Qos::ExactlyOnce && had_failed_clean_member(books, number)
        },
    ),
    (
        "a clean member that leaves as another node fails drops its unsent QoS 2 messages",
        |books, number| {
            let crashes = books
                .ledger
                .faults
                .iter()
                .filter(|it| it.kind.is_outage() && it.kind != FaultKind::Stop);
            let mut ends = ended_clean_members(books)
                .filter_map(|it| it.ended)
                .map(|(ended, _)| ended);
            books.stream.qos == Qos::ExactlyOnce
                && ends.any(|ended| {
                    books.sent[number].at < ended
                        && crashes.clone().any(|it| it.span.contains(&ended))
                })
        },
    ),
    (STRANDED, is_stranded),
    (
        "an ACL rule drops the messages that were assigned to the member that it denies",
        |books, number| {
            let denial = books.account.denial.as_ref();
            denial.is_some_and(|it| {
                let mut connections = books.account.connections.iter();
                connections.any(|member| member.consumer == 0 && member.opened < it.end + SLACK)
                    && books.is_covered_by_rule(number)
                    && books.sent[number].at < it.end + SLACK
            })
        },
    ),
];

const STRANDED: &str = "a persistent member that unsubscribes and disconnects keeps its backlog";
const UNCOUNTED: &str =
    "QoS 2 messages that end with the session of a clean member are not counted";

/// The known faults that explain all of a violation, if they do.
pub(crate) fn explain(
    workload: &Workload,
    ledger: &Ledger,
    violation: &Violation,
) -> Option<BTreeSet<&'static str>> {
    // The nodes inherit this variable, which starts those queues.
    if std::env::var_os("HOLDFAST_TEST_GROUP_QUEUES").is_some() {
        return None;
    }
    match violation.rule {
        Rule::Lost => {
            let books = Books::of(workload, ledger, violation.recipients[0]);
            let name = |number| known_loss(&books, number);
            books.balance().lost.into_iter().map(name).collect()
        }
        Rule::Uncounted => {
            let mut names = BTreeSet::new();
            let rest = uncounted(workload, ledger, |books, number, causes| {
                let has_ended = causes.contains(&Cause::SessionEnded)
                    && ended_clean_members(books).next().is_some();
                // What a known fault has lost is not counted under another cause.
                let name = has_ended
                    .then_some(UNCOUNTED)
                    .or_else(|| known_loss(books, number));
                names.extend(name);
                name.is_none()
            });
            rest.is_none().then_some(names)
        }
        _ => None,
    }
}

fn known_loss(books: &Books<'_>, number: usize) -> Option<&'static str> {
    let is_group = books.recipient.kind != Kind::Session;
    let known = LOSSES
        .iter()
        .find(|(_, explains)| is_group && explains(books, number));
    known.map(|(name, _)| *name)
}

fn is_stranded(books: &Books<'_>, number: usize) -> bool {
    books.account.connections.iter().any(|it| {
        books.recipient.consumers[it.consumer].departure == Some(Departure::Unsubscribes)
            && books.account.departures.contains_key(&it.consumer)
            && it
                .ended
                .is_some_and(|(ended, _)| books.sent[number].at < ended)
    })
}

fn ended_clean_members<'a>(books: &Books<'a>) -> impl Iterator<Item = &'a Connection> {
    let (connections, consumers) = (books.account.connections.iter(), &books.recipient.consumers);
    connections.filter(|it| it.ended.is_some() && !consumers[it.consumer].is_persistent)
}

/// Whether a clean member may have had a message when its node failed.
fn had_failed_clean_member(books: &Books<'_>, number: usize) -> bool {
    let mut outages = ended_clean_members(books).flat_map(|it| books.ledger.outages_of(it));
    outages.any(|fault| fault.kind != FaultKind::Stop && books.sent[number].at < fault.span.end)
}
