//! Stamps the messages that a sink writes.

use codec::{ClientId, Message, Utf8};

use crate::cluster::Cluster;
use crate::delivery::stamp::{self, Stamp};

impl Cluster {
    /// Stamps a message that this node accepts, if it needs that. Only then is `user` called.
    pub(crate) fn stamp(
        &self,
        message: &mut Message,
        publisher: &ClientId,
        user: impl FnOnce() -> Option<String>,
    ) {
        let stamp = self.stamp_of(message, publisher, user);
        message.properties.user_properties.extend(stamp);
    }

    /// Returns the user properties that [`Self::stamp`] appends.
    pub(crate) fn stamp_of(
        &self,
        message: &Message,
        publisher: &ClientId,
        user: impl FnOnce() -> Option<String>,
    ) -> Vec<(Utf8, Utf8)> {
        let is_taken = self
            .config
            .sinks
            .iter()
            .any(|it| it.matches(&message.topic));
        if is_taken || stamp::is_stamped(message) {
            return Stamp::new(message.qos, publisher, user().as_deref()).into_properties();
        }
        Vec::new()
    }
}
