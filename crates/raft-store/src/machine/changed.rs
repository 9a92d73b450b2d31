//! PURE. The keys that have changed since the last save, and what saving them will cost.

use std::collections::BTreeSet;

use codec::ClientId;
use session::Output;

use crate::model::encoding::SHORT_NAME_BYTES_MAX;
use crate::model::state::StateKey;

/// The cost of saving a changed row, expressed in bytes: its memory until then, and the time that
/// encoding it delays apply.
pub(super) const ROW_BYTES: usize = 512;

/// The changed keys of a shard.
#[derive(Debug, Default)]
pub(super) struct ChangedKeys {
    keys: BTreeSet<StateKey>,
    /// The size of the names and Subscription Identifiers that the changed rows repeat.
    repeated_bytes: usize,
    /// About the cost of the deliveries in flight that are too new to have a key here.
    new_delivery_bytes: usize,
}

impl ChangedKeys {
    /// Marks a row as changed.
    pub(super) fn insert(&mut self, key: StateKey) {
        let mut name_bytes = 0;
        if let StateKey::Delivery(client_id, _)
        | StateKey::Subscription(client_id, _)
        | StateKey::RetainedRest(client_id, _) = &key
        {
            name_bytes = id_bytes_per_row(client_id);
        }
        if self.keys.insert(key) {
            self.count_repeated(name_bytes);
        }
    }

    /// Marks a row as unchanged.
    pub(super) fn remove(&mut self, key: &StateKey) {
        self.keys.remove(key);
    }

    /// Counts bytes that a changed row repeats.
    pub(super) fn count_repeated(&mut self, bytes: usize) {
        self.repeated_bytes = self.repeated_bytes.saturating_add(bytes);
    }

    /// Counts each new delivery for as long as it is in flight. `unsaved_from` is the first position of
    /// its session that has never been saved.
    pub(super) fn follow(&mut self, client_id: &ClientId, outputs: &[Output], unsaved_from: u64) {
        let bytes = ROW_BYTES.saturating_add(id_bytes_per_row(client_id));
        let mut rest = outputs;
        while let [output, later @ ..] = rest {
            rest = later;
            if let Output::Send {
                position, delivery, ..
            } = output
            {
                self.count_repeated(delivery.identifier_bytes());
                if *position >= Some(unsaved_from) {
                    self.new_delivery_bytes = self.new_delivery_bytes.saturating_add(bytes);
                }
            }
            // A dropped delivery is usually a queued one, which was never counted.
            let is_dropped = matches!(later, [Output::Released { .. }, Output::Dropped { .. }, ..]);
            if let Output::Completed { position } = output
                && *position >= unsaved_from
                && !is_dropped
            {
                self.new_delivery_bytes = self.new_delivery_bytes.saturating_sub(bytes);
            }
        }
    }

    /// Returns the approximate cost of saving the changes, in bytes.
    pub(super) fn cost_bytes(&self) -> usize {
        let rows = self.keys.len().saturating_mul(ROW_BYTES);
        rows.saturating_add(self.repeated_bytes)
            .saturating_add(self.new_delivery_bytes)
    }

    /// Returns the changed keys, and starts again with none.
    pub(super) fn take(&mut self) -> BTreeSet<StateKey> {
        std::mem::take(self).keys
    }
}

impl Extend<StateKey> for ChangedKeys {
    fn extend<Keys: IntoIterator<Item = StateKey>>(&mut self, keys: Keys) {
        keys.into_iter().for_each(|key| self.insert(key));
    }
}

/// Returns at most how many bytes of a client ID a save holds for each row of its session.
fn id_bytes_per_row(client_id: &ClientId) -> usize {
    client_id.as_str().len().min(SHORT_NAME_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use codec::{PacketId, Qos, SubscriptionIdentifier};
    use session::{Body, BodyRef, Delivery, DropCause};

    use super::*;

    fn send(identifiers: usize) -> Output {
        let body = BodyRef {
            id: 1,
            size_bytes: 1,
            expires_at: None,
        };
        let delivery = Delivery {
            body: Body::Stored(body),
            qos: Qos::AtLeastOnce,
            retain: false,
            identifiers: vec![SubscriptionIdentifier::new(1).unwrap(); identifiers],
            share: None,
        };
        Output::Send {
            position: Some(1),
            packet_id: Some(PacketId::MIN),
            delivery,
        }
    }

    fn cost(outputs: &[Output]) -> usize {
        let mut changed = ChangedKeys::default();
        changed.follow(&ClientId::new("c").unwrap(), outputs, 1);
        changed.cost_bytes()
    }

    #[test]
    fn the_subscription_identifiers_of_a_delivery_count_toward_a_save() {
        assert_eq!(cost(&[send(1_000)]), cost(&[send(0)]) + 4_000);
    }

    #[test]
    fn an_acknowledgement_lowers_the_cost_but_a_dropped_queued_message_does_not() {
        let completed = |position| Output::Completed { position };
        let released = || Output::Released { body: 1 };
        assert_eq!(cost(&[send(0), completed(1), released()]), 0);
        let cause = DropCause::QueueFullOldest;
        let overflow = [send(0), completed(2), released(), Output::Dropped { cause }];
        assert_eq!(cost(&overflow), cost(&[send(0)]));
    }
}
