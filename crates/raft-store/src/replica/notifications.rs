//! Change notifications of a replica, which wake the tasks that have work to do.

use tokio::sync::watch;

use crate::machine::Machine;

/// Counters that change when there is work to do.
#[derive(Default)]
pub(crate) struct Watches {
    outbox_pushes: watch::Sender<u64>,
    will_changes: watch::Sender<u64>,
    installs: watch::Sender<u64>,
}

/// The counters of a state machine at one entry.
#[derive(Clone, Copy)]
pub(super) struct Counters {
    outbox_pushes: u64,
    will_changes: u64,
}

impl Counters {
    pub(super) fn of(machine: &Machine) -> Self {
        Self {
            outbox_pushes: machine.outbox_pushes(),
            will_changes: machine.will_changes(),
        }
    }
}

impl Watches {
    /// Watches [`Machine::outbox_pushes`]. A snapshot may add items without a notification.
    pub(crate) fn outbox(&self) -> watch::Receiver<u64> {
        self.outbox_pushes.subscribe()
    }

    /// Watches [`Machine::will_changes`]. A snapshot may add wills without a notification.
    pub(crate) fn wills(&self) -> watch::Receiver<u64> {
        self.will_changes.subscribe()
    }

    /// Watches snapshot installations; notifies after their effects were delivered.
    pub(crate) fn installs(&self) -> watch::Receiver<u64> {
        self.installs.subscribe()
    }

    /// Publishes the counters after an entry was applied. Do not call this under a lock that
    /// watchers need.
    pub(super) fn applied(&self, counters: Counters) {
        notify(&self.outbox_pushes, counters.outbox_pushes);
        notify(&self.will_changes, counters.will_changes);
    }

    pub(super) fn installed(&self) {
        self.installs.send_modify(|count| *count += 1);
    }
}

fn notify(followed: &watch::Sender<u64>, counter: u64) {
    followed.send_if_modified(|known| std::mem::replace(known, counter) != counter);
}
