//! The checker accepts correct histories, and reports each kind of violation under its rule.

use std::sync::Arc;
use std::time::Duration;

use codec::{
    Ack, Connack, Message, MessageProperties, Packet, PacketId, ProtocolVersion, Qos, ReasonCode,
    Suback, Subscribe, Subscription, SubscriptionOptions, TopicFilter, TopicName, Will,
};

use super::{
    Account, AclRule, Action, Anonymous, Change, Count, Edit, Outcome, Permission, Rule, UserEdit,
    Verdict, Who, check,
};
use crate::client::Outgoing;
use crate::connect::ConnectOptions;
use crate::recording::{End, Event, Fault, Record, Step};

const BAD_PASSWORD: ReasonCode = ReasonCode::BadUserNameOrPassword;
const DENIED: ReasonCode = ReasonCode::NotAuthorized;
const OK: ReasonCode = ReasonCode::Success;

/// Builds a history in which each step takes a millisecond. A connection is a number.
struct History {
    now: Duration,
    records: Vec<Record>,
    changes: Vec<Change>,
    anonymous: Anonymous,
    connections: u32,
    packet_id: u16,
}

impl History {
    /// `ann` has the password `1` and is in `guests`. `bob` has the password `1` and no group.
    fn new() -> Self {
        let mut history = Self {
            now: Duration::ZERO,
            records: Vec::new(),
            changes: Vec::new(),
            anonymous: Anonymous::Admitted,
            connections: 0,
            packet_id: 0,
        };
        history.confirm(ann(UserEdit::Add(account("1", &["guests"]))));
        let bob = UserEdit::Add(account("1", &[]));
        history.confirm(Edit::User("bob".to_owned(), bob));
        history.confirm(deny_guests("t/secret"));
        history
    }

    fn tick(&mut self) -> Duration {
        self.now += Duration::from_millis(1);
        self.now
    }

    fn wait_s(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
    }

    /// A change that is in progress while `during` runs.
    fn change(&mut self, edit: Edit, outcome: Outcome, during: impl FnOnce(&mut Self)) {
        let started = self.tick();
        during(self);
        let ended = self.tick();
        self.changes.push(Change {
            edit,
            started,
            ended,
            outcome,
        });
    }

    fn confirm(&mut self, edit: Edit) {
        self.change(edit, Outcome::Confirmed, |_| {});
    }

    fn record(&mut self, event: Event) {
        let at = self.tick();
        self.records.push(Record { at, event });
    }

    fn step(&mut self, connection: u32, step: Step) {
        self.record(Event::Client {
            client: Arc::from("client"),
            connection,
            step,
        });
    }

    fn send(&mut self, connection: u32, packet: Packet) {
        self.step(connection, Step::Sent(Arc::new(packet)));
    }

    fn receive(&mut self, connection: u32, packet: Packet) {
        self.step(connection, Step::Received(Arc::new(packet)));
    }

    fn connect(&mut self, options: &ConnectOptions) -> u32 {
        self.connections += 1;
        let connection = self.connections;
        self.step(connection, Step::Opened(1));
        self.send(connection, Packet::Connect(Box::new(options.packet())));
        connection
    }

    fn connack(&mut self, connection: u32, code: ReasonCode) {
        let connack = Connack::refusal(code);
        self.receive(connection, Packet::Connack(Box::new(connack)));
    }

    fn login(&mut self, options: &ConnectOptions, code: ReasonCode) -> u32 {
        let connection = self.connect(options);
        self.connack(connection, code);
        connection
    }

    fn resume(&mut self, options: &ConnectOptions) -> u32 {
        let connection = self.connect(options);
        let connack = Connack {
            session_present: true,
            ..Connack::default()
        };
        self.receive(connection, Packet::Connack(Box::new(connack)));
        connection
    }

    fn next_id(&mut self) -> PacketId {
        self.packet_id += 1;
        PacketId::new(self.packet_id).unwrap()
    }

    fn publish(&mut self, connection: u32, (topic, payload): (&str, &str), code: ReasonCode) {
        let id = self.next_id();
        self.send(connection, publish_packet(id, topic, payload));
        self.receive(connection, Packet::Puback(Ack::new(id, code)));
    }

    fn deliver(&mut self, connection: u32, (topic, payload): (&str, &str)) {
        let id = self.next_id();
        self.receive(connection, publish_packet(id, topic, payload));
    }

    fn subscribe(&mut self, connection: u32, filter: &str, code: ReasonCode) {
        let packet_id = self.next_id();
        let subscribe = Subscribe {
            packet_id,
            subscription_identifier: None,
            user_properties: Vec::new(),
            subscriptions: vec![Subscription {
                filter: TopicFilter::try_from(filter).unwrap(),
                options: SubscriptionOptions::new(Qos::AtMostOnce),
            }],
        };
        self.send(connection, Packet::Subscribe(subscribe));
        let suback = Suback {
            packet_id,
            reason_string: None,
            user_properties: Vec::new(),
            reason_codes: vec![code],
        };
        self.receive(connection, Packet::Suback(suback));
    }

    fn verdict(&self) -> Verdict {
        check(&self.records, &self.changes, self.anonymous)
    }

    /// Asserts the violations of the whole history so far.
    #[track_caller]
    fn assert_violates(&self, expected: &[Rule]) {
        let verdict = self.verdict();
        let rules: Vec<Rule> = verdict.violations.iter().map(|one| one.rule).collect();
        assert_eq!(rules, expected, "{verdict}");
    }
}

fn publish_packet(id: PacketId, topic: &str, payload: &str) -> Packet {
    let outgoing = Outgoing {
        id: id.get(),
        dup: false,
        qos: Qos::AtLeastOnce,
        topic,
        payload,
    };
    Packet::Publish(outgoing.packet())
}

fn account(password: &str, groups: &[&str]) -> Account {
    Account {
        password: password.to_owned(),
        groups: groups.iter().map(|group| (*group).to_owned()).collect(),
    }
}

fn ann(edit: UserEdit) -> Edit {
    Edit::User("ann".to_owned(), edit)
}

fn password(password: &str) -> Edit {
    ann(UserEdit::Password(password.to_owned()))
}

/// Anonymous clients have `lobby`, and all clients have `t/#`, except that guests lack `filter`.
fn deny_guests(filter: &str) -> Edit {
    let rule = |who: Who, permission: Permission, filter: &str| AclRule {
        who,
        permission,
        actions: vec![Action::Publish, Action::Subscribe],
        filter: filter.to_owned(),
    };
    Edit::Rules(vec![
        rule(Who::Anonymous, Permission::Allow, "lobby"),
        rule(Who::Group("guests".to_owned()), Permission::Deny, filter),
        rule(Who::All, Permission::Allow, "t/#"),
    ])
}

fn anonymous() -> ConnectOptions {
    ConnectOptions::transient("anonymous", ProtocolVersion::V5)
}

fn transient(user: &str, password: &str) -> ConnectOptions {
    ConnectOptions::transient(user, ProtocolVersion::V5).credentials(user, password)
}

fn persistent(user: &str, password: &str) -> ConnectOptions {
    ConnectOptions::persistent(user, ProtocolVersion::V5).credentials(user, password)
}

/// `ann`, with the will `gone` on `t/will`.
fn with_will(delay_interval_s: u32) -> ConnectOptions {
    persistent("ann", "1").will(Will {
        message: Message {
            topic: TopicName::try_from("t/will").unwrap(),
            payload: "gone".into(),
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: MessageProperties::default(),
        },
        delay_interval_s,
    })
}

#[test]
fn a_correct_history_is_accepted_and_a_short_one_is_inconclusive() {
    let mut history = History::new();
    let guest = history.login(&persistent("ann", "1"), OK);
    let bob = history.login(&transient("bob", "1"), OK);
    let visitor = history.login(&anonymous(), OK);
    history.subscribe(guest, "t/#", OK);
    history.subscribe(guest, "t/secret", DENIED);
    history.subscribe(bob, "$share/g/t/+", OK);
    history.publish(visitor, ("lobby", "1"), OK);
    history.publish(guest, ("t/secret", "2"), DENIED);
    history.publish(bob, ("t/a", "3"), OK);
    history.confirm(password("2"));
    history.record(Event::Fault(Fault::Stopped(1)));
    history.login(&transient("ann", "1"), BAD_PASSWORD);
    history.login(&persistent("ann", "2"), ReasonCode::ServerUnavailable);
    history.login(&persistent("ann", "2"), ReasonCode::ConnectionRateExceeded);
    history.record(Event::Fault(Fault::Ready(1)));
    history.login(&transient("ann", "1"), BAD_PASSWORD);
    let guest = history.resume(&persistent("ann", "2"));
    history.deliver(guest, ("t/a", "3"));
    history.assert_violates(&[]);
    let verdict = history.verdict();
    for (count, expected) in [
        (Count::Changes, 4),
        (Count::Admitted, 4),
        (Count::Rejected, 2),
        (Count::RevokedAtStaleNode, 1),
        (Count::Resumed, 1),
        (Count::Published, 2),
        (Count::PublishesDenied, 1),
        (Count::Subscribed, 2),
        (Count::SubscribedShared, 1),
        (Count::SubscriptionsDenied, 1),
        (Count::DeliveredQueued, 1),
    ] {
        assert_eq!(verdict.counts.get(&count), Some(&expected), "{count:?}");
    }
    assert!(!verdict.vacuous().is_empty());
}

#[test]
fn a_revoked_password_is_admitted_only_if_the_attempt_began_before_the_confirmation() {
    for edit in [password("2"), ann(UserEdit::Remove)] {
        let mut history = History::new();
        let early = history.connect(&transient("ann", "1"));
        history.change(edit, Outcome::Confirmed, |history| {
            history.login(&transient("ann", "1"), BAD_PASSWORD);
            history.login(&transient("ann", "1"), OK);
        });
        history.connack(early, OK);
        history.assert_violates(&[]);
        history.login(&transient("ann", "1"), OK);
        history.assert_violates(&[Rule::Admission]);
    }
}

#[test]
fn admitting_a_forbidden_anonymous_client_or_will_is_reported() {
    let mut history = History::new();
    history.anonymous = Anonymous::Rejected;
    history.confirm(deny_guests("t/will"));
    history.login(&anonymous(), DENIED);
    history.login(&with_will(0), DENIED);
    history.assert_violates(&[]);
    history.login(&anonymous(), OK);
    history.login(&with_will(0), OK);
    history.assert_violates(&[Rule::Admission, Rule::Admission]);
}

#[test]
fn rejecting_valid_credentials_is_reported() {
    for code in [BAD_PASSWORD, DENIED] {
        let mut history = History::new();
        history.confirm(password("2"));
        history.login(&transient("ann", "2"), code);
        history.assert_violates(&[Rule::Rejection]);
    }
}

#[test]
fn a_user_with_the_rights_of_an_anonymous_client_is_reported() {
    let mut history = History::new();
    let guest = history.login(&transient("ann", "1"), OK);
    history.publish(guest, ("lobby", "1"), OK);
    history.assert_violates(&[Rule::Anonymous]);
}

#[test]
fn only_a_valid_login_may_erase_a_session() {
    for (intruder, expected) in [("1", &[Rule::SessionErased][..]), ("2", &[][..])] {
        let mut history = History::new();
        history.login(&persistent("ann", "1"), OK);
        history.confirm(password("2"));
        history.login(&transient("ann", intruder), ReasonCode::ServerUnavailable);
        history.login(&persistent("ann", "2"), OK);
        history.assert_violates(expected);
    }
}

#[test]
fn activity_after_a_revocation_is_reported() {
    let mut history = History::new();
    let guest = history.login(&transient("ann", "1"), OK);
    let bob = history.login(&transient("bob", "1"), OK);
    history.publish(bob, ("t/a", "before"), OK);
    history.confirm(password("2"));
    history.deliver(guest, ("t/a", "before"));
    history.assert_violates(&[]);
    history.publish(guest, ("t/a", "1"), OK);
    history.subscribe(guest, "t/a", OK);
    history.publish(bob, ("t/a", "after"), OK);
    history.deliver(guest, ("t/a", "after"));
    history.assert_violates(&[Rule::RevokedConnection; 3]);
}

#[test]
fn a_denied_publish_is_reported_if_it_is_acknowledged_or_observed() {
    let mut history = History::new();
    let bob = history.login(&transient("bob", "1"), OK);
    let guest = history.login(&transient("ann", "1"), OK);
    let v311 = ConnectOptions::transient("v311", ProtocolVersion::V311);
    let v311 = history.login(&v311.credentials("ann", "1"), OK);
    history.publish(v311, ("t/secret", "1"), OK);
    history.assert_violates(&[]);
    history.deliver(bob, ("t/secret", "1"));
    history.publish(guest, ("t/secret", "2"), ReasonCode::NoMatchingSubscribers);
    history.assert_violates(&[Rule::Publish, Rule::Publish]);
}

#[test]
fn an_import_keeps_the_groups() {
    let mut history = History::new();
    history.confirm(ann(UserEdit::Import("2".to_owned())));
    let guest = history.login(&transient("ann", "2"), OK);
    history.publish(guest, ("t/secret", "1"), OK);
    history.confirm(ann(UserEdit::Groups(Vec::new())));
    history.publish(guest, ("t/secret", "2"), OK);
    history.assert_violates(&[Rule::Publish]);
}

#[test]
fn a_denied_subscription_is_reported() {
    for filter in ["t/secret", "#", "$share/g/t/secret", "$share/g/t/+"] {
        let mut history = History::new();
        let guest = history.login(&transient("ann", "1"), OK);
        history.subscribe(guest, "t/+", OK);
        history.subscribe(guest, "$share/g/t/a", OK);
        history.subscribe(guest, filter, ReasonCode::GrantedQos1);
        history.assert_violates(&[Rule::Subscribe]);
    }
}

#[test]
fn a_delivery_is_judged_from_the_later_of_its_publish_and_its_connection() {
    let mut history = History::new();
    let guest = history.login(&persistent("ann", "1"), OK);
    let bob = history.login(&transient("bob", "1"), OK);
    history.publish(bob, ("t/a", "before"), OK);
    history.confirm(deny_guests("t/a"));
    history.deliver(guest, ("t/a", "before"));
    history.assert_violates(&[]);
    history.publish(bob, ("t/a", "after"), OK);
    history.deliver(guest, ("t/a", "after"));
    let guest = history.resume(&persistent("ann", "1"));
    history.deliver(guest, ("t/a", "before"));
    history.assert_violates(&[Rule::Delivery; 2]);
    // A withheld message may be delivered once it is allowed again.
    history.confirm(deny_guests("t/b"));
    history.deliver(guest, ("t/a", "after"));
    history.assert_violates(&[Rule::Delivery; 2]);
    history.deliver(guest, ("t/a", "never sent"));
    history.assert_violates(&[Rule::Delivery; 3]);
}

#[test]
fn a_will_is_judged_from_its_earliest_due_time() {
    for (delay_s, revoked_after_s, expected) in [(5, 1, &[Rule::Will][..]), (5, 6, &[][..])] {
        for edit in [ann(UserEdit::Remove), password("2"), deny_guests("t/will")] {
            let mut history = History::new();
            let bob = history.login(&transient("bob", "1"), OK);
            let guest = history.login(&with_will(delay_s), OK);
            history.wait_s(10);
            history.publish(guest, ("t/a", "1"), OK);
            history.step(guest, Step::Ended(End::Closed));
            history.wait_s(revoked_after_s);
            history.confirm(edit);
            history.wait_s(10);
            history.record(Event::Fault(Fault::Healed));
            let counts = history.verdict().counts;
            let is_withheld = counts.contains_key(&Count::WillsWithheld);
            assert_eq!(is_withheld, !expected.is_empty());
            history.deliver(bob, ("t/will", "gone"));
            history.assert_violates(expected);
        }
    }
}

#[test]
fn a_will_without_delay_outlives_its_password_but_needs_a_valid_login() {
    for (is_login_valid, expected) in [(true, &[][..]), (false, &[Rule::Will][..])] {
        let mut history = History::new();
        let bob = history.login(&transient("bob", "1"), OK);
        if is_login_valid {
            history.connect(&with_will(0));
        }
        history.confirm(password("2"));
        if !is_login_valid {
            history.connect(&with_will(0));
        }
        history.deliver(bob, ("t/will", "gone"));
        history.assert_violates(expected);
    }
}

#[test]
fn a_change_with_an_unknown_outcome_may_take_effect_until_it_is_superseded() {
    let mut history = History::new();
    history.change(password("2"), Outcome::Unknown, |_| {});
    // Neither a change to another setting nor one that may have written nothing supersedes it.
    history.confirm(deny_guests("t/a"));
    history.confirm(password("1"));
    for password in ["1", "2"] {
        history.login(&transient("ann", password), OK);
        history.login(&transient("ann", password), BAD_PASSWORD);
    }
    history.assert_violates(&[]);
    history.confirm(password("3"));
    history.login(&transient("ann", "2"), OK);
    history.login(&transient("ann", "3"), BAD_PASSWORD);
    history.assert_violates(&[Rule::Admission, Rule::Rejection]);
}

#[test]
fn a_rejected_change_has_no_effect() {
    let mut history = History::new();
    history.change(password("2"), Outcome::Rejected, |_| {});
    history.login(&transient("ann", "2"), OK);
    history.assert_violates(&[Rule::Admission]);
}
