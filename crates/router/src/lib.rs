//! Topic matching: finds the subscribers of a message.
//!
//! Three types use the same trie of topic levels:
//! - [`Router`] holds the subscriptions of many subscribers. For a topic, it returns which of them
//!   receive the message, at which QoS and with which Subscription Identifiers. Its result is
//!   authoritative. [`SubscriptionIndex`] does the same in pages, for an owner that knows the
//!   filters of each subscriber.
//! - [`RouteTable`] counts the targets (shards, nodes) of each topic filter. It only selects
//!   candidates: each target matches again against its own subscriptions.
//! - [`SharedTable`] finds the shared subscription groups that match a topic, and their members.
//!
//! [`RetainedTree`] does the reverse: it finds the topics that a new filter matches.
//!
//! # Match rules (MQTT 5.0 and 3.1.1, section 4.7)
//! - Levels are separated by `/` and compared byte by byte; nothing is normalized [MQTT-4.7.3-4].
//!   An empty level is a level: `/a`, `a/`, `a//b` and `a/b` are four topics.
//! - `+` matches exactly one level, which may be empty [MQTT-4.7.1-2].
//! - `#` matches its parent level and everything below it [MQTT-4.7.1-1].
//! - A filter that starts with `+` or `#` matches no topic that starts with `$` [MQTT-4.7.2-1].
//!
//! # Cost
//! With *d* the levels of the topic or filter and *b* the children of a trie node:
//!
//! | operation | time |
//! |---|---|
//! | `route` | O(trie nodes that match a prefix of the topic · log *b* + matches), plus a sort if several filters match |
//! | `subscribe`, `unsubscribe`, `add`, `RouteTable::remove` | O(*d* · log *b*) |
//! | `Router::remove` | the same for each filter of that subscriber |
//! | `SharedTable` | as `route`, `subscribe` and `remove`, in groups instead of subscribers |
//! | `RetainedTree::insert`, `remove`, `get` | O(log topics) |
//! | `RetainedTree::matching` | O((matches + seeks) · log topics), bounded per page |
//!
//! At most 2^*d* nodes match a topic, and only if that many filters with `+` exist; filters without
//! `+` add at most *d*. Nothing is recursive, so the deepest valid topic (65,536 levels) uses no
//! extra stack. A match allocates only for its results and, beyond 16 pending `+` branches, for one
//! list, and for merging if several filters match. A filter uses its own length and at most two trie
//! nodes of about 150 bytes each, however many levels it has.
//!
//! Filters are used as given. For a shared subscription (`$share/…`), the caller passes the part
//! after the ShareName; only [`SharedTable`] takes the whole filter.
//!
//! # Determinism
//! Equal calls give equal results, in the order that each method documents, so all replicas route
//! identically. The crate uses no clock, thread or hash order.

mod compact_map;
mod filter_index;
mod filter_sets;
mod index;
mod levels;
mod overlap;
mod retained;
mod route_table;
mod router;
mod shared;
mod strategy;
mod trie;

pub use filter_index::{Candidates, FilterIndex, Relation};
pub use filter_sets::{covers, overlap};
pub use index::SubscriptionIndex;
pub use overlap::Match;
pub use retained::{Page, RetainedTree};
pub use route_table::RouteTable;
pub use router::{Router, Subscription};
pub use shared::{Members, SharedTable, choose};
pub use strategy::{Affinity, Strategies, Strategy};
