//! Waiting for a lock or the disk without stalling the async runtime, which also sends heartbeats
//! and may have a single worker thread.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Handle, RuntimeFlavor};

/// A lock is usually released within this time. Waiting for it is then cheaper than moving the
/// worker's tasks to another thread.
const BRIEF_WAIT: Duration = Duration::from_micros(500);

/// Runs `wait`. On a worker thread, its other tasks move to another thread meanwhile.
pub(crate) fn blocking<R>(wait: impl FnOnce() -> R) -> R {
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    if matches!(flavor, Ok(RuntimeFlavor::MultiThread)) {
        tokio::task::block_in_place(wait)
    } else {
        wait()
    }
}

/// Locks a mutex that another thread may hold for a long time.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    let guard = mutex.try_lock_for(BRIEF_WAIT);
    guard.unwrap_or_else(|| blocking(|| mutex.lock()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_one_waits_for_the_lock() {
        let mutex = Arc::new(Mutex::new(()));
        let (release, released) = std::sync::mpsc::sync_channel(1);
        let (locked, is_locked) = oneshot::channel();
        let held = Arc::clone(&mutex);
        let holder = std::thread::spawn(move || {
            let _guard = held.lock();
            locked.send(()).unwrap();
            released.recv_timeout(Duration::from_secs(30)).is_ok()
        });
        is_locked.await.unwrap();
        let (waits, is_waiting) = oneshot::channel();
        let waiter = tokio::spawn(async move {
            waits.send(()).unwrap();
            drop(lock(&mutex));
        });
        is_waiting.await.unwrap();
        let other = tokio::spawn(async move { release.send(()) });
        other.await.unwrap().ok();
        waiter.await.unwrap();
        assert!(holder.join().unwrap(), "the only worker was blocked");
    }
}
