//! The integer identifiers used in the cluster (DESIGN section 1).

use std::fmt;

/// Declares a documented, ordered integer newtype.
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
    /// Identifies a node: 1..=65535, unique in the cluster.
    NodeId(u16)
}
id! {
    /// One Raft group; 0 also holds members and incarnations.
    ShardId(u16)
}
id! {
    /// One incarnation of a node: the log index of its `NodeUp` in shard 0. 0 means none.
    Incarnation(u64)
}
id! {
    /// One connection of one session, assigned by the session's shard at `Connect`. Increases
    /// monotonically within a shard.
    Epoch(u64)
}
id! {
    /// One network connection, unique within one incarnation of the node that accepted it.
    ConnectionId(u64)
}

id! {
    /// A node's identity as a member of the Raft groups, tied to one copy of its log. A node whose
    /// disk was wiped gets a new replica ID.
    ReplicaId(u64)
}

/// Marks the replica ID of a removed node.
const TOMBSTONE: u64 = 1 << 63;

impl ReplicaId {
    /// Returns the replica ID that a node gets at bootstrap or when first added. It equals the node
    /// id, as in releases without replica IDs.
    #[must_use]
    pub const fn first(node: NodeId) -> Self {
        Self(node.0 as u64)
    }

    /// Returns a replacement replica ID for a node, made unique by a random number.
    #[must_use]
    pub const fn later(node: NodeId, random: u64) -> Self {
        let above = (random << 16) & !TOMBSTONE;
        Self(if above == 0 { 1 << 16 } else { above } | node.0 as u64)
    }

    /// Returns a tombstone id for a removed node, which no live node ever has. `unique`
    /// distinguishes removals.
    #[must_use]
    pub const fn tombstone(node: NodeId, unique: u64) -> Self {
        Self((unique << 16) | TOMBSTONE | node.0 as u64)
    }

    /// Returns whether this is the tombstone id of a removed node.
    #[must_use]
    pub const fn is_tombstone(self) -> bool {
        self.0 & TOMBSTONE != 0
    }

    /// Returns the node that this replica belongs to.
    #[must_use]
    pub const fn node(self) -> NodeId {
        let [.., high, low] = self.0.to_be_bytes();
        NodeId(u16::from_be_bytes([high, low]))
    }

    /// Returns whether this is the node's original replica.
    #[must_use]
    pub fn is_first(self) -> bool {
        self == Self::first(self.node())
    }
}

/// The location of a connection: its node, that node's incarnation, and its id there.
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

    /// Returns the shard of a client ID: `hash(client_id) % shards`.
    #[must_use]
    pub fn of_client(client_id: &str, shards: u16) -> Self {
        Self::of(client_id.as_bytes(), shards)
    }

    /// Returns the shard that stores a topic's retained message: `hash(topic) % shards`.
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
        let tombstone = ReplicaId::tombstone(node, 1);
        assert!(tombstone.is_tombstone() && tombstone.node() == node);
        assert!(!ReplicaId::later(node, u64::MAX).is_tombstone());
    }
}
