//! Writes lines to a stream from a thread of its own, so that a log collector that stops reading
//! does not stop the node.
//!
//! Invariants:
//! - Lines are written whole and in order, or dropped and counted.
//! - Lines of one [`Priority`] never use the capacity of the other.
//! - A caller waits briefly for its line, so that the line normally precedes the effect that it
//!   reports, and survives a crash. All callers together wait about [`WAIT_TIMEOUT`] per
//!   [`WAIT_INTERVAL`], and not at all while the stream remains blocked.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// The capacity of the queue for each [`Priority`].
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// The time that callers may spend waiting for their lines in each [`WAIT_INTERVAL`].
const WAIT_TIMEOUT: Duration = Duration::from_millis(25);
const WAIT_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a full stream in non-blocking mode is written again.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Selects the part of the queue that a line uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    Normal,
    /// Audit lines, panics and the error with which the process exits.
    High,
}

/// The numbers of lines that were dropped since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Dropped {
    pub(crate) normal: u64,
    pub(crate) high: u64,
}

/// A handle to the queue of one stream. Clones share their state.
#[derive(Clone, Debug)]
pub(super) struct Writer(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    added: Condvar,
    finished: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    lines: VecDeque<(Priority, Box<[u8]>)>,
    normal: Usage,
    high: Usage,
    /// The number of lines that were ever queued.
    added: u64,
    /// The number of those lines whose write has succeeded or failed.
    finished: u64,
    /// The start of the current [`WAIT_INTERVAL`].
    waits_since: Option<Instant>,
    /// The time that callers have waited in that interval.
    waited: Duration,
}

#[derive(Debug, Default)]
struct Usage {
    bytes: usize,
    dropped: u64,
}

impl Writer {
    /// Starts the thread that writes to `stream`. The thread runs until the process exits.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub(super) fn start(stream: impl Write + Send + 'static) -> io::Result<Self> {
        let writer = Self(Arc::default());
        let shared = Arc::clone(&writer.0);
        std::thread::Builder::new()
            .name("log-output".to_owned())
            .spawn(move || shared.run(stream))?;
        Ok(writer)
    }

    /// Queues a line, which includes its line break, or drops it if the queue is full.
    pub(super) fn push(&self, priority: Priority, line: &[u8]) {
        let (mut queue, now) = (self.0.queue.lock(), Instant::now());
        let timeout = queue.wait_timeout(now);
        let usage = queue.usage(priority);
        if usage.bytes + line.len() > QUEUE_BYTES_MAX {
            usage.dropped += 1;
            return;
        }
        usage.bytes += line.len();
        queue.lines.push_back((priority, line.into()));
        queue.added += 1;
        self.0.added.notify_one();
        if !timeout.is_zero() {
            let own = queue.added;
            let is_pending = |queue: &mut Queue| queue.finished < own;
            self.0
                .finished
                .wait_while_for(&mut queue, is_pending, timeout);
            queue.waited += now.elapsed();
        }
    }

    /// Waits until the queue is empty, or until `deadline`.
    pub(super) fn flush(&self, deadline: Instant) {
        let is_pending = |queue: &mut Queue| !queue.is_empty();
        self.0
            .finished
            .wait_while_until(&mut self.0.queue.lock(), is_pending, deadline);
    }

    /// Returns whether the stream has taken every queued line.
    pub(super) fn is_idle(&self) -> bool {
        self.0.queue.lock().is_empty()
    }

    pub(super) fn dropped(&self) -> Dropped {
        let queue = self.0.queue.lock();
        Dropped {
            normal: queue.normal.dropped,
            high: queue.high.dropped,
        }
    }
}

impl Shared {
    fn run(&self, mut stream: impl Write) {
        let mut queue = self.queue.lock();
        loop {
            let Some((priority, line)) = queue.lines.pop_front() else {
                self.added.wait(&mut queue);
                continue;
            };
            drop(queue);
            let written = write_line(&mut stream, &line);
            queue = self.queue.lock();
            let usage = queue.usage(priority);
            usage.bytes -= line.len();
            usage.dropped += u64::from(written.is_err());
            queue.finished += 1;
            self.finished.notify_all();
        }
    }
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.finished == self.added
    }

    fn usage(&mut self, priority: Priority) -> &mut Usage {
        match priority {
            Priority::Normal => &mut self.normal,
            Priority::High => &mut self.high,
        }
    }

    /// Returns how long a caller may wait for a line that it adds at `now`.
    fn wait_timeout(&mut self, now: Instant) -> Duration {
        let has_ended = |since| now.saturating_duration_since(since) >= WAIT_INTERVAL;
        if self.is_empty() && self.waits_since.is_none_or(has_ended) {
            (self.waits_since, self.waited) = (Some(now), Duration::ZERO);
        }
        WAIT_TIMEOUT.saturating_sub(self.waited)
    }
}

/// Writes a whole line, even if the parent process has put the stream in non-blocking mode.
fn write_line(stream: &mut impl Write, mut line: &[u8]) -> io::Result<()> {
    while !line.is_empty() {
        match stream.write(line) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(bytes) => line = line.get(bytes..).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                std::thread::sleep(RETRY_DELAY);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::os::unix::net::UnixStream;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn a_blocked_stream_loses_only_counted_lines_and_no_audit_line() {
        for is_non_blocking in [false, true] {
            let (stream, collector) = UnixStream::pair().unwrap();
            stream.set_nonblocking(is_non_blocking).unwrap();
            let writer = Writer::start(stream).unwrap();
            let line = |number: u64| format!("{number:01023}");
            for number in 0..8_192 {
                writer.push(Priority::Normal, (line(number) + "\n").as_bytes());
            }
            writer.push(Priority::High, b"audit\n");
            // The flush ends although the collector does not read.
            writer.flush(Instant::now() + RETRY_DELAY);
            assert!(!writer.is_idle());

            let lines = BufReader::new(collector).lines().map(Result::unwrap);
            let numbers = lines.take_while(|line| line != "audit");
            let numbers: Vec<u64> = numbers.map(|line| line.parse().unwrap()).collect();
            writer.flush(Instant::now() + LONG);
            let Dropped { normal, high } = writer.dropped();
            assert!(writer.is_idle() && normal > 0 && high == 0);
            assert!(numbers.is_sorted());
            assert_eq!(u64::try_from(numbers.len()).unwrap() + normal, 8_192);
        }
    }

    #[test]
    fn a_line_that_cannot_be_written_is_counted() {
        let (stream, _) = UnixStream::pair().unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        let writer = Writer::start(stream).unwrap();
        writer.push(Priority::High, b"audit\n");
        writer.flush(Instant::now() + LONG);
        assert_eq!(writer.dropped(), Dropped { normal: 0, high: 1 });
    }

    #[test]
    fn callers_wait_again_only_after_the_stream_has_caught_up() {
        let (mut queue, start) = (Queue::default(), Instant::now());
        assert_eq!(queue.wait_timeout(start), WAIT_TIMEOUT);
        (queue.added, queue.waited) = (1, WAIT_TIMEOUT);
        assert_eq!(queue.wait_timeout(start + LONG), Duration::ZERO);
        queue.finished = 1;
        assert_eq!(queue.wait_timeout(start), Duration::ZERO);
        assert_eq!(queue.wait_timeout(start + WAIT_INTERVAL), WAIT_TIMEOUT);
    }
}
