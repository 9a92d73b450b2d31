//! Decides which publisher may add a message to the write budget next. Performs no I/O.
//!
//! A publisher that finds the budget used up takes a place in a queue. Places are *called* in order, as many at
//! a time as their estimated costs allow. The estimates only limit that number: whatever they say, no
//! publisher proceeds while the real charges reach the limit.

use std::collections::BTreeMap;
use std::task::Waker;

#[derive(Debug)]
struct Place {
    estimate: usize,
    waker: Waker,
}

/// The charges, and the places of the publishers by their numbers.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    charged: usize,
    waiting: BTreeMap<u64, Place>,
    called: BTreeMap<u64, Place>,
    /// The sum of the estimates in `called`.
    reserved: usize,
    last_number: u64,
}

impl Ledger {
    pub(super) fn charge(&mut self, bytes: usize) {
        self.charged += bytes;
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.charged -= bytes;
    }

    /// Returns whether a publisher needs a place.
    pub(super) fn is_congested(&self, max: usize) -> bool {
        !self.waiting.is_empty() || self.charged + self.reserved >= max
    }

    /// Adds a place at the end of the queue, and returns its number.
    pub(super) fn join(&mut self, estimate: usize) -> u64 {
        self.last_number += 1;
        let waker = Waker::noop().clone();
        self.waiting
            .insert(self.last_number, Place { estimate, waker });
        self.last_number
    }

    pub(super) fn leave(&mut self, number: u64) {
        self.cancel_call(number);
        self.waiting.remove(&number);
    }

    /// Returns whether the publisher at this place may proceed. If not, the next call wakes `waker`.
    pub(super) fn is_due(&mut self, number: u64, max: usize, waker: &Waker) -> bool {
        if self.called.contains_key(&number) && self.charged < max {
            return true;
        }
        self.cancel_call(number);
        if let Some(place) = self.waiting.get_mut(&number) {
            place.waker.clone_from(waker);
        }
        false
    }

    /// Calls the oldest places that fit, and returns their wakers. A place that does not fit is called alone,
    /// so that its message cannot take the room of an older one.
    pub(super) fn call(&mut self, max: usize) -> Vec<Waker> {
        let mut wakers = Vec::new();
        while self.charged < max
            && let Some(oldest) = self.waiting.first_entry()
        {
            let fits = self.charged + self.reserved + oldest.get().estimate <= max;
            if !fits && !self.called.is_empty() {
                break;
            }
            let (number, place) = oldest.remove_entry();
            self.reserved += place.estimate;
            wakers.push(place.waker.clone());
            self.called.insert(number, place);
        }
        wakers
    }

    /// Returns a called place to its former position in the queue.
    fn cancel_call(&mut self, number: u64) {
        if let Some(place) = self.called.remove(&number) {
            self.reserved -= place.estimate;
            self.waiting.insert(number, place);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    const MAX: usize = 100;

    /// Calls places, and returns those that may proceed.
    fn due(ledger: &mut Ledger) -> Vec<u64> {
        ledger.call(MAX);
        (1..=ledger.last_number)
            .filter(|number| ledger.is_due(*number, MAX, Waker::noop()))
            .collect()
    }

    #[test]
    fn places_are_called_in_order_as_far_as_they_fit() {
        let mut ledger = Ledger::default();
        ledger.charge(MAX - 1);
        assert!(!ledger.is_congested(MAX));
        ledger.charge(1);
        assert!(ledger.is_congested(MAX));
        let [first, second, huge, last] = [10, 20, 1_000, 1].map(|it| ledger.join(it));
        assert!(due(&mut ledger).is_empty());
        ledger.release(30);
        assert_eq!(due(&mut ledger), [first, second]);
        ledger.leave(second);
        assert_eq!(due(&mut ledger), [first]);
        ledger.leave(first);
        assert_eq!(due(&mut ledger), [huge]);
        ledger.leave(huge);
        assert_eq!(due(&mut ledger), [last]);
        assert!(!ledger.is_congested(MAX));
    }

    #[test]
    fn a_place_keeps_its_position_if_another_message_was_underestimated() {
        let mut ledger = Ledger::default();
        let [first, second, third] = [50, 50, 50].map(|it| ledger.join(it));
        assert_eq!(due(&mut ledger), [first, second]);
        ledger.charge(MAX);
        ledger.leave(second);
        assert!(due(&mut ledger).is_empty());
        ledger.release(50);
        assert_eq!(due(&mut ledger), [first]);
        ledger.leave(first);
        assert_eq!(due(&mut ledger), [third]);
    }

    proptest! {
        /// Each message has an estimate, and a real cost that is unrelated to the estimate.
        #[test]
        fn every_publisher_is_served_and_at_most_one_message_exceeds_the_limit(
            messages in prop::collection::vec((1..2 * MAX, 0..2 * MAX), 0..40),
        ) {
            let mut ledger = Ledger::default();
            let mut costs = BTreeMap::new();
            for (estimate, cost) in messages {
                costs.insert(ledger.join(estimate), cost);
            }
            let mut charges = VecDeque::new();
            while !costs.is_empty() {
                let Some(number) = due(&mut ledger).pop() else {
                    prop_assert!(!charges.is_empty(), "nothing would end the wait");
                    ledger.release(charges.pop_front().unwrap());
                    continue;
                };
                prop_assert!(charges.iter().sum::<usize>() < MAX);
                let cost = costs.remove(&number).unwrap();
                ledger.charge(cost);
                charges.push_back(cost);
                ledger.leave(number);
            }
            prop_assert_eq!(ledger.reserved, 0);
        }
    }
}
