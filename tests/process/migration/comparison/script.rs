//! Draws a script for two or three clients from a seed.

use std::fmt;

use codec::{ProtocolVersion, Qos, RetainHandling, SubscriptionOptions};
use testkit::{Random, VERSIONS};

const STEPS: usize = 16;
const TOPICS: [&str; 5] = ["a/x", "a/x", "a/y", "b", SHARED_TOPIC];
/// Never retained, because Mosquitto would send that to a new shared subscription.
const SHARED_TOPIC: &str = "c";
/// The topic of every will.
pub(super) const WILL_TOPIC: &str = "a/will";
/// A client takes its filters from one of these, so that none overlap. `$` starts a shared subscription
/// with the client as its only member.
const FILTERS: [&[&str]; 4] = [&["a/x", "a/y", "b"], &["a/+", "b"], &["#"], &["a/#", "$c"]];
const LEVELS: [Qos; 3] = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];

/// What the clients do, one step after the other.
#[derive(Debug)]
pub(super) struct Script {
    pub(super) seed: u64,
    pub(super) clients: Vec<Client>,
    pub(super) steps: Vec<Step>,
}

/// One client of a script.
#[derive(Clone, Copy, Debug)]
pub(super) struct Client {
    pub(super) version: ProtocolVersion,
    pub(super) is_persistent: bool,
    filters: &'static [&'static str],
    /// The same in every SUBSCRIBE, because Mosquitto keeps the options of the first.
    no_local: bool,
    retain_as_published: bool,
}

/// One write of one client.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) client: usize,
    pub(super) action: Action,
    /// Sent without awaiting any response.
    pub(super) requests: Vec<Request>,
}

/// What a step does with the client's connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// Connects to one of three addresses before the requests, taking over any earlier connection.
    Connect {
        node: usize,
        starts_clean: bool,
        will: Option<Message>,
    },
    Continue,
    /// Sends DISCONNECT after the requests.
    Disconnect,
    /// Closes the socket.
    Close,
}

/// A packet that a client sends unprompted.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Subscribe(&'static str, SubscriptionOptions),
    Unsubscribe(&'static str),
    Publish(Message),
}

/// A message or a will.
#[derive(Clone, Copy, Debug)]
pub(super) struct Message {
    pub(super) topic: &'static str,
    pub(super) qos: Qos,
    pub(super) retain: bool,
    /// Unique in the script; `None` is an empty payload.
    pub(super) number: Option<usize>,
}

struct Draw {
    random: Random,
    messages: usize,
    has_cleared: bool,
    /// Whether a change of subscriptions may share a write with other requests.
    is_impatient: bool,
}

impl Script {
    pub(super) fn draw(seed: u64) -> Self {
        let mut draw = Draw {
            random: Random::new(seed),
            messages: 0,
            has_cleared: false,
            is_impatient: seed.is_multiple_of(2),
        };
        let clients = Vec::from_iter((0..draw.one_of(&[2, 3])).map(|_| Client {
            version: draw.one_of(&VERSIONS),
            is_persistent: draw.percent(60),
            filters: draw.one_of(&FILTERS),
            no_local: draw.percent(20),
            retain_as_published: draw.percent(30),
        }));
        let mut is_connected = vec![false; clients.len()];
        let steps = (0..STEPS).map(|_| {
            let client = draw.one_of(&[0, 1, 2][..clients.len()]);
            let step = draw.step(client, clients[client], is_connected[client]);
            is_connected[client] = !matches!(step.action, Action::Disconnect | Action::Close);
            step
        });
        let steps = steps.collect();
        Self {
            seed,
            clients,
            steps,
        }
    }
}

/// Removes the requests of a write whose outcome may differ between the two brokers.
fn remove_intended_differences(requests: &mut Vec<Request>, action: Action) {
    let disconnects = matches!(action, Action::Disconnect);
    let mut has_queued = false;
    requests.retain(|request| match request {
        Request::Publish(message) => {
            // Mosquitto has no queue for a group. A message in Holdfast's queue follows the
            // connection and the subscription that exist when a member takes it.
            let is_queued = message.topic == SHARED_TOPIC && message.qos != Qos::AtMostOnce;
            has_queued |= is_queued;
            !(is_queued && disconnects)
        }
        Request::Subscribe(filter, _) | Request::Unsubscribe(filter)
            if has_queued && filter.starts_with('$') =>
        {
            false
        }
        Request::Unsubscribe(_) => true,
        // Holdfast would send the retained messages on the next connection.
        Request::Subscribe(..) => !disconnects,
    });
}

impl Request {
    fn changes_subscriptions(&self) -> bool {
        !matches!(self, Self::Publish(_))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "client {}: {:?}", self.client, self.action)?;
        self.requests.iter().try_for_each(|request| match request {
            Request::Subscribe(filter, it) => write!(
                formatter,
                "; SUBSCRIBE {filter} {:?} {:?}",
                it.qos, it.retain_handling
            ),
            Request::Unsubscribe(filter) => write!(formatter, "; UNSUBSCRIBE {filter}"),
            Request::Publish(it) => {
                let retain = if it.retain { " retained" } else { "" };
                write!(
                    formatter,
                    "; PUBLISH {} {:?} {:?}{retain}",
                    it.topic, it.number, it.qos
                )
            }
        })
    }
}

impl Draw {
    fn step(&mut self, index: usize, client: Client, is_connected: bool) -> Step {
        let action = match self.random.below(100) {
            0..10 if is_connected => Action::Disconnect,
            10..20 if is_connected => Action::Close,
            25.. if is_connected => Action::Continue,
            _ => Action::Connect {
                node: self.one_of(&[0, 1, 2]),
                starts_clean: !client.is_persistent
                    || (client.version == ProtocolVersion::V5 && self.percent(15)),
                will: self.percent(30).then(|| self.message(WILL_TOPIC, &LEVELS)),
            },
        };
        let count = match action {
            Action::Connect { .. } => self.one_of(&[0, 1, 1, 2]),
            Action::Continue => self.one_of(&[1, 1, 2, 3, 4]),
            Action::Disconnect => self.one_of(&[0, 1, 2]),
            Action::Close => 0,
        };
        let requests = (1..=count).map(|position| {
            // Mosquitto forwards a QoS 2 message at its PUBREL, so nothing follows it.
            let levels = &LEVELS
                [..2 + usize::from(position == count && !matches!(action, Action::Disconnect))];
            self.request(client, levels)
        });
        let mut requests = Vec::from_iter(requests);
        remove_intended_differences(&mut requests, action);
        if !self.is_impatient
            && let Some(change) = requests.iter().find(|it| it.changes_subscriptions())
        {
            requests = vec![*change];
        }
        Step {
            client: index,
            action,
            requests,
        }
    }

    fn request(&mut self, client: Client, levels: &[Qos]) -> Request {
        let filter = self.one_of(client.filters);
        match self.random.below(100) {
            0..35 => {
                let mut options = SubscriptionOptions::new(self.one_of(&LEVELS));
                if client.version == ProtocolVersion::V5 {
                    options.no_local = !filter.starts_with('$') && client.no_local;
                    options.retain_as_published = client.retain_as_published;
                    let handling = [
                        RetainHandling::Send,
                        RetainHandling::Send,
                        RetainHandling::SendIfNew,
                        RetainHandling::DoNotSend,
                    ];
                    options.retain_handling = self.one_of(&handling);
                }
                Request::Subscribe(filter, options)
            }
            35..43 => Request::Unsubscribe(filter),
            _ => {
                let topic = self.one_of(&TOPICS);
                let message = self.message(topic, levels);
                // At most one, because a resend is recognized by its payload.
                let is_empty = message.retain
                    && self.percent(20)
                    && !std::mem::replace(&mut self.has_cleared, true);
                let number = message.number.filter(|_| !is_empty);
                Request::Publish(Message { number, ..message })
            }
        }
    }

    fn message(&mut self, topic: &'static str, levels: &[Qos]) -> Message {
        self.messages += 1;
        Message {
            topic,
            qos: self.one_of(levels),
            retain: topic != SHARED_TOPIC && self.percent(40),
            number: Some(self.messages),
        }
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        *self.random.choose(choices)
    }

    fn percent(&mut self, percent: u64) -> bool {
        self.random.below(100) < percent
    }
}
