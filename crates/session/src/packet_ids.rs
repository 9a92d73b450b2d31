//! Allocation of packet IDs for messages to the client. `outbound.rs` enforces the Receive Maximum.
//!
//! Invariants: an ID in flight maps to one position, and is not assigned again while in flight
//! [MQTT-2.2.1-4]. IDs are assigned cyclically, so each is reused as late as possible. This
//! protects clients that confuse old and new exchanges.

use std::collections::BTreeMap;

use codec::PacketId;

/// Packet ID → position, and the last ID assigned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PacketIds {
    in_flight: BTreeMap<PacketId, u64>,
    last: Option<PacketId>,
}

impl PacketIds {
    /// Creates a state with no ID in flight. The next ID follows `last`.
    pub(crate) fn starting_after(last: Option<PacketId>) -> Self {
        Self {
            in_flight: BTreeMap::new(),
            last,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.in_flight.len()
    }

    pub(crate) fn last(&self) -> Option<PacketId> {
        self.last
    }

    /// Returns the position of the in-flight delivery with this ID.
    pub(crate) fn position(&self, packet_id: PacketId) -> Option<u64> {
        self.in_flight.get(&packet_id).copied()
    }

    /// Assigns the next free ID to `position`. Returns `None` if all 65,535 are in flight, which
    /// the window prevents. O(IDs in use directly after the last one assigned).
    pub(crate) fn assign(&mut self, position: u64) -> Option<PacketId> {
        let first = self.last.map_or(PacketId::MIN, successor);
        let id = self
            .free_from(first)
            .or_else(|| self.free_from(PacketId::MIN))?;
        self.in_flight.insert(id, position);
        self.last = Some(id);
        Some(id)
    }

    /// Restores a stored in-flight ID. Returns `false` if it is already in flight.
    pub(crate) fn restore(&mut self, packet_id: PacketId, position: u64) -> bool {
        self.in_flight.insert(packet_id, position).is_none()
    }

    /// Frees an ID for reuse.
    pub(crate) fn release(&mut self, packet_id: PacketId) {
        self.in_flight.remove(&packet_id);
    }

    /// Returns the first free ID from `first` up to 65,535.
    fn free_from(&self, first: PacketId) -> Option<PacketId> {
        let mut candidate = first;
        for &taken in self.in_flight.range(first..).map(|(id, _)| id) {
            if taken != candidate {
                break;
            }
            candidate = PacketId::new(candidate.get().checked_add(1)?)?;
        }
        Some(candidate)
    }
}

/// Returns the next ID, wrapping around and skipping 0.
fn successor(id: PacketId) -> PacketId {
    PacketId::new(id.get().wrapping_add(1)).unwrap_or(PacketId::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(value: u16) -> PacketId {
        PacketId::new(value).unwrap()
    }

    fn ids(last: u16, taken: &[u16]) -> PacketIds {
        let mut ids = PacketIds::starting_after(PacketId::new(last));
        for &value in taken {
            assert!(ids.restore(id(value), u64::from(value)));
        }
        ids
    }

    /// [MQTT-2.2.1-4]
    #[test]
    fn the_next_id_is_free_and_never_zero() {
        for (last, taken, expected) in [
            (0, [].as_slice(), 1),
            (1, &[], 2),
            (1, &[2, 3, 5], 4),
            (3, &[1, 2, 3], 4),
            (65_534, &[], 65_535),
            (65_535, &[], 1),
            (65_534, &[65_535], 1),
            (65_533, &[65_534, 65_535, 1, 2], 3),
            (65_535, &[1, 65_535], 2),
        ] {
            assert_eq!(
                ids(last, taken).assign(9),
                Some(id(expected)),
                "{last} {taken:?}"
            );
        }
    }

    #[test]
    fn all_65535_ids_can_be_in_flight_and_none_beyond() {
        let mut ids = ids(40_000, &[]);
        for position in 0..65_535 {
            assert!(ids.assign(position).is_some());
        }
        assert_eq!(ids.len(), 65_535);
        assert_eq!(ids.assign(65_535), None);
        ids.release(id(7));
        assert_eq!(ids.assign(65_536), Some(id(7)));
        assert_eq!(ids.position(id(7)), Some(65_536));
    }

    #[test]
    fn an_id_just_released_is_not_given_again_at_once() {
        let mut ids = ids(0, &[]);
        let first = ids.assign(1).unwrap();
        ids.release(first);
        assert_eq!(ids.assign(2), Some(id(2)));
        assert_eq!(ids.position(first), None);
    }
}
