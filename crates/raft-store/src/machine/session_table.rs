//! PURE. The records of a shard's clients, in the order of their IDs.
//!
//! A command looks up its client several times, and each search of the tree compares a dozen IDs that
//! are spread over memory. The slots of recently changed records are therefore remembered by a hash of
//! the ID. These *hints* affect only speed: IDs that collide are found in the tree.

use std::collections::BTreeMap;
use std::ops::Bound;

use codec::ClientId;

/// Hints per record, so that few active clients share one.
const HINTS_PER_RECORD: usize = 4;
/// Bounds the hints of a shard to 384 KiB.
const HINTS_MAX: usize = 1 << 14;
/// Only this much of the end of an ID is hashed, because a SUBSCRIBE looks up its client for each filter.
const HASHED_BYTES_MAX: usize = 128;

/// An ordered map from client IDs to records.
#[derive(Debug)]
pub(super) struct SessionTable<R> {
    slots: BTreeMap<ClientId, u32>,
    records: Vec<Option<Box<R>>>,
    /// The slots without a record.
    vacant: Vec<u32>,
    /// Each one equals an entry of `slots`.
    hints: Vec<Option<(ClientId, u32)>>,
}

/// Returns the index of an ID among `len` hints, which is a power of two or 0.
fn hint_index(client_id: &ClientId, len: usize) -> usize {
    let mix =
        |hash: u64, word: u64| (hash.rotate_left(29) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let bytes = client_id.as_str().as_bytes();
    let (_, hashed) = bytes.split_at(bytes.len().saturating_sub(HASHED_BYTES_MAX));
    let (words, rest) = hashed.as_chunks();
    let last = (rest.iter()).fold(0, |word: u64, byte| word.rotate_left(8) | u64::from(*byte));
    let hash = words.iter().copied().map(u64::from_le_bytes).fold(0, mix);
    usize::from(u16::try_from(mix(mix(hash, last), 0) >> 48).unwrap_or(0)) & len.saturating_sub(1)
}

fn index(slot: u32) -> usize {
    usize::try_from(slot).unwrap_or(usize::MAX)
}

impl<R> SessionTable<R> {
    pub(super) fn new() -> Self {
        Self {
            slots: BTreeMap::new(),
            records: Vec::new(),
            vacant: Vec::new(),
            hints: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn contains_key(&self, client_id: &ClientId) -> bool {
        self.get(client_id).is_some()
    }

    pub(super) fn get(&self, client_id: &ClientId) -> Option<&R> {
        match self.hints.get(hint_index(client_id, self.hints.len()))? {
            Some((hinted, slot)) if hinted == client_id => self.at(*slot),
            Some(_) | None => self.at(*self.slots.get(client_id)?),
        }
    }

    pub(super) fn get_mut(&mut self, client_id: &ClientId) -> Option<&mut R> {
        let at = hint_index(client_id, self.hints.len());
        let hint = self.hints.get_mut(at)?;
        let slot = match hint {
            Some((hinted, slot)) if hinted == client_id => *slot,
            Some(_) | None => {
                let (stored, slot) = self.slots.get_key_value(client_id)?;
                hint.insert((stored.clone(), *slot)).1
            }
        };
        self.records.get_mut(index(slot))?.as_deref_mut()
    }

    /// Returns the table's copy of an ID, so that others can share its memory.
    pub(super) fn key(&self, client_id: &ClientId) -> Option<&ClientId> {
        Some(self.slots.get_key_value(client_id)?.0)
    }

    /// Adds or replaces a record.
    pub(super) fn insert(&mut self, client_id: ClientId, record: R) {
        let (records, vacant) = (&mut self.records, &mut self.vacant);
        let slot = *self.slots.entry(client_id).or_insert_with(|| {
            vacant.pop().unwrap_or_else(|| {
                let slot = u32::try_from(records.len()).unwrap_or(u32::MAX);
                records.push(None);
                slot
            })
        });
        if let Some(stored) = records.get_mut(index(slot)) {
            *stored = Some(Box::new(record));
        }
        let wanted = self.len().saturating_mul(HINTS_PER_RECORD).min(HINTS_MAX);
        if self.hints.len() < wanted {
            self.hints = vec![None; wanted.next_power_of_two()];
        }
        self.assert_invariants();
    }

    pub(super) fn remove(&mut self, client_id: &ClientId) -> Option<Box<R>> {
        let slot = self.slots.remove(client_id)?;
        let at = hint_index(client_id, self.hints.len());
        if let Some(hint) = self.hints.get_mut(at) {
            hint.take_if(|(_, hinted)| *hinted == slot);
        }
        self.vacant.push(slot);
        self.assert_invariants();
        self.records.get_mut(index(slot))?.take()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&ClientId, &R)> {
        self.iter_from(Bound::Unbounded)
    }

    pub(super) fn iter_from<'a>(
        &'a self,
        start: Bound<&ClientId>,
    ) -> impl Iterator<Item = (&'a ClientId, &'a R)> + use<'a, R> {
        let slots = self.slots.range::<ClientId, _>((start, Bound::Unbounded));
        slots.filter_map(|(client_id, slot)| Some((client_id, self.at(*slot)?)))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &R> {
        self.iter().map(|(_, record)| record)
    }

    /// Iterates over the records in no particular order.
    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut R> {
        self.records.iter_mut().filter_map(Option::as_deref_mut)
    }

    fn assert_invariants(&self) {
        debug_assert_eq!(
            self.slots.len().saturating_add(self.vacant.len()),
            self.records.len(),
            "a slot is neither used nor vacant"
        );
    }

    fn at(&self, slot: u32) -> Option<&R> {
        self.records.get(index(slot))?.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(number: usize) -> ClientId {
        ClientId::new(&format!("factory-7/sensor-{number}")).unwrap()
    }

    proptest! {
        #[test]
        fn it_behaves_as_an_ordered_map(steps in prop::collection::vec((0..4_u8, 0..24_usize), 0..300)) {
            let (mut table, mut model) = (SessionTable::new(), BTreeMap::new());
            for (value, (step, number)) in steps.into_iter().enumerate() {
                let id = id(number);
                match step {
                    0 => {
                        table.insert(id.clone(), value);
                        model.insert(id.clone(), value);
                    }
                    1 => prop_assert_eq!(table.remove(&id).map(|it| *it), model.remove(&id)),
                    _ => {
                        let replace = |it: &mut usize| std::mem::replace(it, value);
                        prop_assert_eq!(table.get_mut(&id).map(replace), model.get_mut(&id).map(replace));
                    }
                }
                prop_assert_eq!(table.get(&id), model.get(&id));
                prop_assert!(table.iter().eq(&model));
                prop_assert!(table.iter_from(Bound::Included(&id)).eq(model.range(id.clone()..)));
                prop_assert!(table.records.len() <= 24);
            }
        }
    }

    #[test]
    fn more_records_than_hints_are_all_found() {
        let (mut table, count) = (SessionTable::new(), 2 * HINTS_MAX);
        (0..count).for_each(|number| table.insert(id(number), number));
        for number in 0..count {
            assert_eq!(table.get_mut(&id(number)).copied(), Some(number));
        }
        assert!((0..count).all(|number| table.get(&id(number)) == Some(&number)));
        assert_eq!(table.hints.len(), HINTS_MAX);
        let used = table.hints.iter().flatten().count();
        assert!(
            used > HINTS_MAX * 3 / 4,
            "similar IDs use only {used} hints"
        );
    }
}
