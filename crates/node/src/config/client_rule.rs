//! The ACL rules that an authentication service attaches to one client.

use codec::Qos;

use super::acl::{Actions, Permission};

/// An ACL rule for one client, evaluated before the broker's rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientRule {
    pub(crate) permission: Permission,
    pub(crate) actions: Actions,
    pub(crate) topic: RuleTopic,
    /// The QoS levels of the publishes and subscriptions that the rule applies to.
    pub(crate) qos: QosSet,
    /// The RETAIN flag of the publishes that the rule applies to; `None` for both values.
    pub(crate) retain: Option<bool>,
}

/// The topic of a [`ClientRule`]. Nothing in it is substituted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RuleTopic {
    /// Matches every topic and filter that this filter covers.
    Filter(Box<str>),
    /// Matches only a topic or filter with exactly this text.
    Exact(Box<str>),
}

/// A set of QoS levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct QosSet(u8);

impl QosSet {
    pub(crate) const ALL: Self = Self(0b111);

    pub(crate) fn contains(self, qos: Qos) -> bool {
        self.0 & bit(qos) != 0
    }
}

impl FromIterator<Qos> for QosSet {
    fn from_iter<T: IntoIterator<Item = Qos>>(levels: T) -> Self {
        Self(levels.into_iter().fold(0, |set, qos| set | bit(qos)))
    }
}

fn bit(qos: Qos) -> u8 {
    1 << qos.as_u8()
}
