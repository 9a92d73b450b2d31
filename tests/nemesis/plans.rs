//! The faults that the nemesis can inject, and their order.

use testkit::Random;

/// One fault, with its repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Plan {
    /// One node dies and comes back.
    Kill,
    /// Two die: no quorum for a while.
    KillTwo,
    /// All die.
    KillAll,
    /// One node is suspended.
    Stop,
    /// One is suspended while another dies.
    StopAndKill,
    /// One after another is restarted, each as soon as the one before is ready.
    Roll,
    /// One node is stopped gracefully, and comes back.
    Terminate,
    /// One node cannot reach another.
    Cut,
    /// One node dies and comes back without its data.
    Empty,
    /// One node is degraded, and another may die meanwhile.
    Degraded(Degradation),
    /// One disk or all of them are full, while a node dies and comes back.
    FullDisk,
    /// A node is added, and another one removed.
    Replace,
    /// Two nodes are added, and any two removed with one command.
    GrowAndShrink,
    /// Two of the three nodes are removed with one command, and two are added.
    ShrinkAndGrow,
    /// A single fault that lasts beyond the failover time, while availability is judged.
    Lasting(Lasting),
}

/// What is wrong with a node that still runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Degradation {
    SlowLinks,
    SlowDisk,
    Pauses,
    /// Its timeouts differ, as during a rolling change.
    Settings,
}

/// A fault of one node in an otherwise healthy cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lasting {
    Dead,
    Suspended,
    /// No node can connect to it.
    InboundCut,
    /// It can connect to no node.
    OutboundCut,
    /// It cannot connect to one other node.
    OneWayLink,
    /// It restarts at another IP address, and its DNS record is stale.
    NewIp,
    /// It moves to another port with `members add`.
    Move,
    /// It restarts with an old copy of its directory.
    StaleDisk,
    /// It restarts with a directory of another cluster of the same name.
    ForeignDisk,
    /// It is suspended, replaced by an empty node, and woken.
    Duplicate,
}

/// Each plan, and how often it is in the deck.
const PLANS: [(Plan, usize); 27] = [
    (Plan::Kill, 4),
    (Plan::KillTwo, 2),
    (Plan::KillAll, 1),
    (Plan::Stop, 3),
    (Plan::StopAndKill, 1),
    (Plan::Roll, 1),
    (Plan::Terminate, 2),
    (Plan::Cut, 3),
    (Plan::Empty, 2),
    (Plan::FullDisk, 2),
    (Plan::Degraded(Degradation::SlowLinks), 2),
    (Plan::Degraded(Degradation::SlowDisk), 2),
    (Plan::Degraded(Degradation::Pauses), 1),
    (Plan::Degraded(Degradation::Settings), 1),
    (Plan::Replace, 1),
    (Plan::GrowAndShrink, 1),
    (Plan::ShrinkAndGrow, 1),
    (Plan::Lasting(Lasting::Dead), 1),
    (Plan::Lasting(Lasting::Suspended), 1),
    (Plan::Lasting(Lasting::InboundCut), 2),
    (Plan::Lasting(Lasting::OutboundCut), 1),
    (Plan::Lasting(Lasting::OneWayLink), 1),
    (Plan::Lasting(Lasting::NewIp), 1),
    (Plan::Lasting(Lasting::Move), 1),
    (Plan::Lasting(Lasting::StaleDisk), 1),
    (Plan::Lasting(Lasting::ForeignDisk), 1),
    (Plan::Lasting(Lasting::Duplicate), 1),
];

impl Plan {
    pub(crate) fn cuts_links(self) -> bool {
        matches!(
            self,
            Self::Cut
                | Self::Degraded(Degradation::SlowLinks | Degradation::Settings)
                | Self::Lasting(Lasting::InboundCut | Lasting::OutboundCut | Lasting::OneWayLink)
        )
    }

    fn name(self) -> String {
        match self {
            Self::Lasting(fault) => format!("{fault:?}"),
            Self::Degraded(fault) => format!("{fault:?}"),
            _ => format!("{self:?}"),
        }
    }
}

/// Plans in random order, without replacement: a long run is certain to have each of them.
pub(crate) struct Deck {
    all: Vec<Plan>,
    left: Vec<Plan>,
}

impl Deck {
    /// All plans, or those that `HOLDFAST_NEMESIS_PLANS` names.
    pub(crate) fn from_environment() -> Self {
        let all = PLANS.map(|(plan, count)| vec![plan; count]).concat();
        let named = |name: &str| {
            let found = all.iter().find(|plan| plan.name() == name);
            *found.unwrap_or_else(|| panic!("HOLDFAST_NEMESIS_PLANS: there is no plan {name:?}"))
        };
        let names = std::env::var("HOLDFAST_NEMESIS_PLANS").ok();
        let selected = names.map(|names| names.split(',').map(named).collect());
        Self {
            all: selected.unwrap_or(all),
            left: Vec::new(),
        }
    }

    pub(crate) fn deal(&mut self, random: &mut Random) -> Plan {
        self.refill(random);
        self.left.pop().expect("it was refilled")
    }

    /// The next plan during which availability is judged; the next of any kind if none is left.
    pub(crate) fn deal_judged(&mut self, random: &mut Random) -> Plan {
        self.refill(random);
        let is_judged = |plan: &Plan| matches!(plan, Plan::Lasting(_));
        match self.left.iter().rposition(is_judged) {
            Some(position) => self.left.remove(position),
            None => self.deal(random),
        }
    }

    fn refill(&mut self, random: &mut Random) {
        if self.left.is_empty() {
            self.left.clone_from(&self.all);
            shuffle(&mut self.left, random);
        }
    }
}

pub(crate) fn shuffle<T>(items: &mut [T], random: &mut Random) {
    items.sort_by_cached_key(|_| random.next_u64());
}
