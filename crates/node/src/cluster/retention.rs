//! Where and within which limits retained messages are stored.

use codec::{Message, TopicName};
use raft_store::ShardId;
use raft_store::model::command::Logging;
use router::covers;

use crate::cluster::Cluster;

impl Cluster {
    /// Returns the shard that stores the retained message of a topic.
    pub(crate) fn shard_of_topic(&self, topic: &TopicName) -> ShardId {
        ShardId::of_topic(topic.as_str(), self.shards.count())
    }

    /// Returns the parameters for logging a message on a topic.
    pub(crate) fn logging(&self, topic: &TopicName) -> Logging {
        let limits = self.limits();
        let mut rules = limits.retained_expiry.iter();
        let rule = rules.find(|rule| covers(rule.filter.as_str(), topic.as_str()));
        Logging {
            shards: self.shards.count(),
            limits: self.retained_limits(),
            expiry_max_s: rule.map(|it| it.seconds),
            skips_queues: false,
        }
    }

    /// Returns whether the local replica would reject a message for the retained limits.
    pub(crate) fn exceeds_retained_limits(&self, message: &Message, logging: Logging) -> bool {
        let shard = self.shards.shard(self.shard_of_topic(&message.topic));
        shard.is_some_and(|shard| {
            shard.with_machine(|it| it.exceeds_retained_limits(message, logging))
        })
    }

    /// Returns the retained message limits of one shard: an equal share of the configured limits.
    pub(crate) fn retained_limits(&self) -> raft_store::RetainedLimits {
        let shards = u64::from(self.shards.count().max(1));
        let limits = self.limits();
        raft_store::RetainedLimits {
            messages_max: limits.retained_max.div_ceil(shards),
            bytes_max: limits.retained_max_bytes.div_ceil(shards),
        }
    }
}
