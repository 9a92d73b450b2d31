//! Compares each attempt with the states that were possible while it was in progress.

use std::time::Duration;

use codec::ReasonCode;

use super::Anonymous;
use super::attempts::{Attempts, Connection, Delivery, Message, Subscription};
use super::model::{Action, State, Who};
use super::timeline::Timeline;
use super::verdict::{Count, Rule, Verdict};
use crate::recording::Record;

/// How much shorter a will's delay may be on the clocks of successive shard leaders.
const WILL_EARLY_MAX: Duration = Duration::from_millis(200);
/// How long after its due time a will must be absent to count as withheld.
const WILL_WITHHELD_AFTER: Duration = Duration::from_secs(1);

/// One attempt of a connection, from its start to the record of its result.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    connection: &'a Connection<'a>,
    from: Duration,
    result: usize,
}

/// A history, prepared for checking.
pub(super) struct Judge<'a> {
    pub(super) records: &'a [Record],
    pub(super) attempts: Attempts<'a>,
    pub(super) timeline: Timeline,
    pub(super) anonymous: Anonymous,
}

impl Judge<'_> {
    pub(super) fn verdict(&self) -> Verdict {
        let mut verdict = Verdict::default();
        for connection in &self.attempts.connections {
            self.check_login(connection, &mut verdict);
            self.check_session(connection, &mut verdict);
        }
        for message in &self.attempts.messages {
            match message.sent {
                Some(sent) => self.check_publish(message, sent, &mut verdict),
                None => self.check_will(message, &mut verdict),
            }
        }
        for subscription in &self.attempts.subscriptions {
            self.check_subscription(subscription, &mut verdict);
        }
        for delivery in &self.attempts.deliveries {
            self.check_delivery(delivery, &mut verdict);
        }
        verdict
    }

    fn check_login(&self, connection: &Connection<'_>, verdict: &mut Verdict) {
        let is_aimed =
            connection.is_node_behind && !self.may_authenticate(connection, connection.sent);
        verdict.count_if(Count::RevokedAtStaleNode, is_aimed);
        let Some((result, connack)) = connection.connack else {
            return;
        };
        let attempt = Attempt {
            connection,
            from: self.at(connection.sent),
            result,
        };
        let will = connection.connect.will.as_ref();
        let allows_will = |state: &State| {
            let topic = will.map(|will| will.message.topic.as_str());
            topic.is_none_or(|topic| allows(state, connection, Action::Publish, topic))
        };
        match connack.reason_code {
            ReasonCode::Success => {
                verdict.count_if(Count::Admitted, true);
                if !self.may_authenticate(connection, result) {
                    let text = self.describe(attempt, "admitted with invalid credentials");
                    verdict.add(Rule::Admission, text);
                } else if !self.states(attempt).any(allows_will) {
                    let text = self.describe(attempt, "admitted with a will on a denied topic");
                    verdict.add(Rule::Admission, text);
                }
            }
            ReasonCode::BadUserNameOrPassword | ReasonCode::NotAuthorized => {
                verdict.count_if(Count::Rejected, true);
                let mut states = self.states(attempt);
                if states.all(|state| self.authenticates(state, connection) && allows_will(state)) {
                    let text = self.describe(attempt, "rejected with valid credentials");
                    verdict.add(Rule::Rejection, text);
                }
            }
            _ => {}
        }
    }

    /// A CONNECT with Clean Start and no Session Expiry Interval deletes the session together with
    /// its queue. Session Present therefore shows whether a failed login had that effect.
    fn check_session(&self, connection: &Connection<'_>, verdict: &mut Verdict) {
        let Some((result, connack)) = connection.connack else {
            return;
        };
        verdict.count_if(Count::Resumed, connack.session_present);
        let connect = connection.connect;
        if connection.admitted().is_none() || connect.clean_start || connack.session_present {
            return;
        }
        let others = self.attempts.connections.iter().filter(|other| {
            other.connect.client_id == connect.client_id
                && other.sent != connection.sent
                && other.sent < result
        });
        let has_existed = others.clone().any(|other| {
            other.is_persistent() && other.admitted().is_some_and(|at| at < connection.sent)
        });
        let mut discarding =
            others.filter(|other| other.connect.clean_start || !other.is_persistent());
        if has_existed && !discarding.any(|other| self.may_authenticate(other, result)) {
            let attempt = Attempt {
                connection,
                from: self.at(connection.sent),
                result,
            };
            let text = self.describe(attempt, "lost its session and queue");
            verdict.add(Rule::SessionErased, text);
        }
    }

    fn check_publish(&self, message: &Message<'_>, sent: usize, verdict: &mut Verdict) {
        verdict.count_if(Count::PublishesDenied, message.is_denied);
        verdict.count_if(Count::Published, message.accepted.is_some());
        let Some(result) = message.accepted else {
            return;
        };
        let attempt = Attempt {
            connection: &self.attempts.connections[message.connection],
            from: self.at(sent),
            result,
        };
        if let Some(rule) = self.violated(attempt, Action::Publish, message.topic, Rule::Publish) {
            let what = format!("published to {}", message.topic);
            verdict.add(rule, self.describe(attempt, &what));
        }
    }

    fn check_subscription(&self, subscription: &Subscription<'_>, verdict: &mut Verdict) {
        let Some((result, code)) = subscription.suback else {
            return;
        };
        verdict.count_if(Count::SubscriptionsDenied, code.is_error());
        if code.is_error() {
            return;
        }
        let filter = subscription.filter;
        verdict.count_if(Count::Subscribed, true);
        verdict.count_if(Count::SubscribedShared, filter.starts_with("$share/"));
        let attempt = Attempt {
            connection: &self.attempts.connections[subscription.connection],
            from: self.at(subscription.sent),
            result,
        };
        if let Some(rule) = self.violated(attempt, Action::Subscribe, filter, Rule::Subscribe) {
            let what = format!("subscribed to {filter}");
            verdict.add(rule, self.describe(attempt, &what));
        }
    }

    fn check_delivery(&self, delivery: &Delivery<'_>, verdict: &mut Verdict) {
        let connection = &self.attempts.connections[delivery.connection];
        let connected = self.at(connection.sent);
        let message = delivery.message.map(|index| &self.attempts.messages[index]);
        let published = message.map(|message| self.published_from(message));
        let attempt = Attempt {
            connection,
            from: published.map_or(connected, |published| published.max(connected)),
            result: delivery.received,
        };
        let Some(published) = published else {
            let text = self.describe(attempt, "received a message that no client sent");
            verdict.add(Rule::Delivery, text);
            return;
        };
        verdict.count_if(Count::Delivered, true);
        verdict.count_if(Count::DeliveredRetained, delivery.is_retained);
        let is_queued = !delivery.is_retained && published < connected;
        verdict.count_if(Count::DeliveredQueued, is_queued);
        let topic = delivery.topic;
        if let Some(rule) = self.violated(attempt, Action::Subscribe, topic, Rule::Delivery) {
            let what = format!("received a message on {topic}");
            verdict.add(rule, self.describe(attempt, &what));
        }
    }

    fn check_will(&self, will: &Message<'_>, verdict: &mut Verdict) {
        let connection = &self.attempts.connections[will.connection];
        let delay = will_delay(connection);
        let attempt = Attempt {
            connection,
            from: self.published_from(will),
            result: will.accepted.unwrap_or(self.records.len() - 1),
        };
        let is_authorized = self.states(attempt).any(|state| {
            // A password change closes the connection, which publishes a will without a delay.
            let is_known = if delay.is_zero() {
                let user = connection.user();
                user.is_none_or(|user| state.users.contains_key(user))
            } else {
                self.authenticates(state, connection)
            };
            is_known && allows(state, connection, Action::Publish, will.topic)
        });
        if will.accepted.is_none() {
            let ended = connection.admitted().and(connection.ended);
            let is_overdue = ended.is_some_and(|ended| {
                self.at(ended) + delay + WILL_WITHHELD_AFTER < self.at(attempt.result)
            });
            verdict.count_if(Count::WillsWithheld, is_overdue && !is_authorized);
            return;
        }
        verdict.count_if(Count::Wills, true);
        if !is_authorized || !self.may_authenticate(connection, attempt.result) {
            let what = format!("had its will published to {}", will.topic);
            verdict.add(Rule::Will, self.describe(attempt, &what));
        }
    }

    /// The rule that an action violates, if no possible state allows it. `denied` is the result if
    /// there is no more specific cause.
    fn violated(
        &self,
        attempt: Attempt<'_>,
        action: Action,
        topic: &str,
        denied: Rule,
    ) -> Option<Rule> {
        let connection = attempt.connection;
        let mut authenticating = self
            .states(attempt)
            .filter(|state| self.authenticates(state, connection))
            .peekable();
        if authenticating.peek().is_none() {
            return Some(Rule::RevokedConnection);
        }
        if authenticating.any(|state| allows(state, connection, action, topic)) {
            return None;
        }
        let is_for_anonymous = self.states(attempt).all(|state| {
            let rule = state.allowing(None, action, topic);
            rule.is_some_and(|rule| rule.who == Who::Anonymous)
        });
        Some(if is_for_anonymous {
            Rule::Anonymous
        } else {
            denied
        })
    }

    /// The earliest time at which the broker could have published a message or a will.
    fn published_from(&self, message: &Message<'_>) -> Duration {
        let connection = &self.attempts.connections[message.connection];
        match message.sent {
            Some(sent) => self.at(sent),
            None => {
                self.at(connection.alive) + will_delay(connection).saturating_sub(WILL_EARLY_MAX)
            }
        }
    }

    /// Whether the credentials of a CONNECT may have been valid between it and the record `until`.
    fn may_authenticate(&self, connection: &Connection<'_>, until: usize) -> bool {
        let (from, to) = (self.at(connection.sent), self.at(until));
        let mut states = self.timeline.during(from, to);
        states.any(|state| self.authenticates(state, connection))
    }

    fn authenticates(&self, state: &State, connection: &Connection<'_>) -> bool {
        let Some(user) = connection.user() else {
            return self.anonymous == Anonymous::Admitted;
        };
        let password = connection.connect.password.as_deref();
        let account = state.users.get(user);
        account.is_some_and(|account| password == Some(account.password.as_bytes()))
    }

    fn states(&self, attempt: Attempt<'_>) -> impl Iterator<Item = &State> {
        self.timeline.during(attempt.from, self.at(attempt.result))
    }

    fn at(&self, record: usize) -> Duration {
        self.records[record].at
    }

    fn describe(&self, attempt: Attempt<'_>, what: &str) -> String {
        let connection = attempt.connection;
        let user = connection.user();
        let password = connection.connect.password.as_deref();
        let password = password.map(String::from_utf8_lossy);
        let state = self.states(attempt).next().expect("there is always one");
        format!(
            "user {user:?} with password {password:?} {what}; the attempt started at {:.4}\n  \
             {}\n  {}\n  account: {:?}\n  ACL rules: {:?}",
            attempt.from.as_secs_f64(),
            self.records[connection.sent],
            self.records[attempt.result],
            user.and_then(|user| state.users.get(user)),
            state.rules
        )
    }
}

fn allows(state: &State, connection: &Connection<'_>, action: Action, topic: &str) -> bool {
    state.allowing(connection.user(), action, topic).is_some()
}

/// A will is due when its delay has passed or its session ends, whichever is first
/// [MQTT-3.1.2-8].
fn will_delay(connection: &Connection<'_>) -> Duration {
    let connect = connection.connect;
    let will = connect.will.as_ref();
    let delay_s = will.map_or(0, |will| will.delay_interval_s);
    let expiry_s = connect.session_expiry_interval.unwrap_or(0);
    Duration::from_secs(delay_s.min(expiry_s).into())
}
