//! The small integers that name things in the cluster (DESIGN section 1).

use std::fmt;

/// Declares an ordered integer newtype with its legal meaning.
macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id! {
    /// One broker process; 1..=65535, never reused.
    NodeId(u16)
}
id! {
    /// One Raft group; 0 also holds members and incarnations.
    ShardId(u16)
}
id! {
    /// One incarnation of a node: the log index of its `NodeUp` in shard 0. 0 names none.
    Incarnation(u64)
}
id! {
    /// One connection of one session, given by the session's shard at `Connect`; grows for ever
    /// within a shard.
    Epoch(u64)
}
id! {
    /// One network connection, unique within one incarnation of the node that accepted it.
    ConnectionId(u64)
}

id! {
    /// One log of a node, as members of the Raft groups: a node whose disk was emptied begins
    /// another one.
    ReplicaId(u64)
}

/// Marks the log of a removed node.
const NOBODY: u64 = 1 << 63;

impl ReplicaId {
    /// The log that a node began when the cluster did, or was first added: the node's own id, as
    /// releases wrote it that knew no others.
    #[must_use]
    pub const fn first(node: NodeId) -> Self {
        Self(node.0 as u64)
    }

    /// A later log of a node, told from the others by a random number.
    #[must_use]
    pub const fn later(node: NodeId, random: u64) -> Self {
        let above = (random << 16) & !NOBODY;
        Self(if above == 0 { 1 << 16 } else { above } | node.0 as u64)
    }

    /// A log that no node ever has: that of a removed node. `unique` tells two removals apart.
    #[must_use]
    pub const fn nobody(node: NodeId, unique: u64) -> Self {
        Self((unique << 16) | NOBODY | node.0 as u64)
    }

    /// Whether this is the log of a removed node, which no node has.
    #[must_use]
    pub const fn is_nobody(self) -> bool {
        self.0 & NOBODY != 0
    }

    /// The node that it is a log of.
    #[must_use]
    pub const fn node(self) -> NodeId {
        let [.., high, low] = self.0.to_be_bytes();
        NodeId(u16::from_be_bytes([high, low]))
    }

    /// Whether it is the one that the node began with.
    #[must_use]
    pub fn is_first(self) -> bool {
        self == Self::first(self.node())
    }
}

/// Where a connection lives: which one, on which incarnation of which node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Holder {
    /// The node that accepted the connection.
    pub node: NodeId,
    /// That node's incarnation at the time.
    pub incarnation: Incarnation,
    /// The connection on that node.
    pub connection: ConnectionId,
}

impl ShardId {
    /// The shard that also holds members, incarnations and cluster settings.
    pub const ZERO: Self = Self(0);

    /// The shard of a client id among `shards` shards (`hash(client_id) % shards`).
    #[must_use]
    pub fn of_client(client_id: &str, shards: u16) -> Self {
        Self::of(client_id.as_bytes(), shards)
    }

    /// The shard of the retained message of a topic among `shards` shards (`hash(topic) % shards`).
    #[must_use]
    pub fn of_topic(topic: &str, shards: u16) -> Self {
        Self::of(topic.as_bytes(), shards)
    }

    fn of(name: &[u8], shards: u16) -> Self {
        let hash = xxhash_rust::xxh3::xxh3_64(name);
        let shard = hash % u64::from(shards.max(1));
        Self(u16::try_from(shard).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_names_its_node_and_a_later_one_is_never_the_first() {
        let node = NodeId(65_535);
        assert_eq!(ReplicaId::first(node), ReplicaId(65_535));
        assert!(ReplicaId::first(node).is_first());
        for random in [0, 1, u64::MAX, 1 << 48] {
            let later = ReplicaId::later(node, random);
            assert_eq!(later.node(), node);
            assert!(!later.is_first());
        }
        assert_ne!(ReplicaId::later(node, 1), ReplicaId::later(node, 2));
        let nobody = ReplicaId::nobody(node, 1);
        assert!(nobody.is_nobody() && nobody.node() == node);
        assert!(!ReplicaId::later(node, u64::MAX).is_nobody());
    }
}
