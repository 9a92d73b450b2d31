//! The clients of a round: some run throughout, and others are aimed at the node of a fault.

use std::collections::BTreeMap;
use std::time::Duration;

use codec::{ProtocolVersion, ReasonCode};
use testkit::cluster::READY_WITHIN;
use testkit::recording::Recording;
use testkit::{Cluster, NodeId, Random, VERSIONS, let_pass};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::edits::{OBSERVER, OPEN, TOPICS, USERS};
use super::operator::{Operator, Passwords};
use super::visit::{Connection, Role, Visit};
use super::{one_in, up_to_ms};
use crate::wire::Address;

/// Clients with changing users on each node. They do not move, or all of them would soon be waiting
/// for a stopped node.
const VISITORS_PER_NODE: usize = 2;
const LIFETIME_MAX_MS: u64 = 1_200;
const OFFLINE_MAX_MS: u64 = 400;
/// Longer than a round.
const OBSERVER_LIFETIME: Duration = Duration::from_secs(3_600);
/// Longer than most faults.
const RESIDENT_LIFETIME: Duration = Duration::from_secs(5);
/// Long enough for a revocation to be confirmed after the client's node was killed.
const RESIDENT_WILL_DELAY_S: u32 = 4;
const AIMED_LIFETIME: Duration = Duration::from_millis(400);
/// Shorter than the time that a starting node listens before it is current.
const AIM_INTERVAL: Duration = Duration::from_millis(15);
/// The pause of an aimed client after the node was unavailable.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// What all clients share.
#[derive(Clone)]
struct World {
    nodes: Vec<Address>,
    passwords: watch::Receiver<BTreeMap<String, Passwords>>,
    recording: Recording,
}

/// A client that runs throughout a round.
#[derive(Clone, Copy)]
enum Regular {
    /// Receives everything on one node, which reveals the messages that were accepted.
    Observer(Address),
    /// Connects to one node as any user, sometimes with a revoked password or a will.
    Visitor(Address),
    /// Resumes the session of one user on any node.
    Keeper(&'static str),
}

/// All clients. They stop when this value is dropped.
pub(super) struct Clients {
    world: World,
    random: Random,
    tasks: JoinSet<()>,
    aimed: JoinSet<()>,
}

impl Clients {
    /// Starts the clients that run throughout the round.
    pub(super) fn start(
        cluster: &Cluster,
        operator: &Operator,
        recording: &Recording,
        seed: u64,
    ) -> Self {
        let address = |node: NodeId| Address {
            node,
            mqtt: cluster.mqtt(node),
        };
        let world = World {
            nodes: cluster.ids().into_iter().map(address).collect(),
            passwords: operator.passwords(),
            recording: recording.clone(),
        };
        let mut regulars = USERS.map(Regular::Keeper).to_vec();
        for address in &world.nodes {
            regulars.push(Regular::Observer(*address));
            regulars.extend([Regular::Visitor(*address); VISITORS_PER_NODE]);
        }
        let (mut random, mut tasks) = (Random::new(seed), JoinSet::new());
        for regular in regulars {
            tasks.spawn(world.clone().run(regular, random.next_u64()));
        }
        Self {
            world,
            random,
            tasks,
            aimed: JoinSet::new(),
        }
    }

    /// Connects each user to a node that is about to fail. These clients keep sending during the
    /// fault, and leave a delayed will.
    pub(super) async fn settle_on(&mut self, node: NodeId) {
        for user in USERS {
            let visit = Visit {
                address: self.world.address(node),
                credentials: credentials(user, self.world.passwords_of(user).current),
                version: ProtocolVersion::V5,
                role: Role::Mortal {
                    topic: OPEN,
                    delay_s: RESIDENT_WILL_DELAY_S,
                },
                lifetime: RESIDENT_LIFETIME,
            };
            let seed = self.random.next_u64();
            if let Some(mut connection) = visit.open(&self.world.recording, seed).await {
                let connack = connection.connack().await;
                self.tasks.spawn(connection.finish(connack));
            }
        }
    }

    /// Sends CONNECT packets with current and revoked passwords to a node that has missed changes.
    /// If it is listening, they are in its sockets when this returns. Otherwise they are sent as
    /// soon as its listener opens.
    pub(super) async fn aim_at(&mut self, node: NodeId) {
        let mortal = Role::Mortal {
            topic: OPEN,
            delay_s: 0,
        };
        for user in USERS {
            let Passwords { current, revoked } = self.world.passwords_of(user);
            let attempts = [
                (revoked.clone(), mortal),
                (revoked, Role::Intruder),
                (current.clone(), Role::Transient),
                (current, Role::Keeper),
            ];
            for (password, role) in attempts {
                if password.is_none() {
                    continue;
                }
                let visit = Visit {
                    address: self.world.address(node),
                    credentials: credentials(user, password),
                    version: ProtocolVersion::V5,
                    role,
                    lifetime: AIMED_LIFETIME,
                };
                let (recording, seed) = (self.world.recording.clone(), self.random.next_u64());
                let first = open_and_pipeline(&visit, &recording, seed).await;
                self.aimed.spawn(insist(visit, first, recording, seed));
            }
        }
    }

    /// Waits until the node has decided on every aimed CONNECT, and the clients have left.
    pub(super) async fn wait_for_aimed(&mut self) {
        while let Some(ended) = self.aimed.join_next().await {
            ended.expect("no client fails");
        }
    }

    /// Propagates the failure of any client.
    pub(super) fn reap(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            ended.expect("no client fails");
        }
    }
}

impl World {
    fn address(&self, node: NodeId) -> Address {
        let found = self.nodes.iter().find(|address| address.node == node);
        *found.expect("the node exists")
    }

    fn passwords_of(&self, user: &str) -> Passwords {
        let passwords = self.passwords.borrow();
        passwords[user].clone()
    }

    async fn run(self, regular: Regular, seed: u64) {
        let mut random = Random::new(seed);
        loop {
            let visit = self.next_visit(regular, &mut random);
            if let Some(mut connection) = visit.open(&self.recording, random.next_u64()).await {
                let connack = connection.connack().await;
                connection.finish(connack).await;
            }
            let_pass(up_to_ms(&mut random, OFFLINE_MAX_MS)).await;
        }
    }

    fn next_visit(&self, regular: Regular, random: &mut Random) -> Visit {
        let mut lifetime = up_to_ms(random, LIFETIME_MAX_MS);
        let (address, user, role) = match regular {
            Regular::Observer(address) => {
                lifetime = OBSERVER_LIFETIME;
                (address, OBSERVER, Role::Observer)
            }
            Regular::Keeper(user) => (*random.choose(&self.nodes), user, Role::Keeper),
            Regular::Visitor(address) => (address, *random.choose(&USERS), visitor_role(random)),
        };
        let Passwords { current, revoked } = self.passwords_of(user);
        let is_visitor = matches!(regular, Regular::Visitor(_));
        let password = match random.below(8) {
            0 if is_visitor => None,
            1 | 2 if is_visitor => revoked.or(current),
            _ => current.or(revoked),
        };
        Visit {
            address,
            credentials: credentials(user, password),
            version: *random.choose(&VERSIONS),
            role,
            lifetime,
        }
    }
}

fn visitor_role(random: &mut Random) -> Role {
    if one_in(random, 3) {
        return Role::Transient;
    }
    Role::Mortal {
        topic: random.choose::<&str>(&TOPICS),
        delay_s: *random.choose(&[0, 1, 2, 3]),
    }
}

fn credentials(user: &str, password: Option<String>) -> Option<(String, String)> {
    password.map(|password| (user.to_owned(), password))
}

async fn open_and_pipeline(visit: &Visit, recording: &Recording, seed: u64) -> Option<Connection> {
    let mut connection = visit.open(recording, seed).await?;
    connection.pipeline().await;
    Some(connection)
}

/// Repeats a visit, starting with the connection `opened`, until the node is available.
async fn insist(visit: Visit, mut opened: Option<Connection>, recording: Recording, seed: u64) {
    let deadline = Instant::now() + READY_WITHIN;
    loop {
        if let Some(mut connection) = opened {
            let connack = connection.connack().await;
            connection.finish(connack).await;
            if connack.is_some_and(|code| code != ReasonCode::ServerUnavailable) {
                return;
            }
            let_pass(RETRY_DELAY).await;
        }
        assert!(Instant::now() < deadline, "no decision on {visit:?}");
        let_pass(AIM_INTERVAL).await;
        opened = open_and_pipeline(&visit, &recording, seed).await;
    }
}
