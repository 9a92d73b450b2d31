//! The output of a running node: its log, its panics and its final error. Nothing else may write to
//! the standard streams, because a write blocks while the log collector does not read.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{Event, Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use super::rate_limit::{self, RateLimit, Suppressed};
use super::writer::{Priority, Writer};
use crate::base::{audit, ticks};
use crate::config::LogTarget;

/// How long an exiting process waits for the log collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

static OUTPUT: OnceLock<Output> = OnceLock::new();
static RATE_LIMIT: LazyLock<Mutex<RateLimit>> = LazyLock::new(Mutex::default);

/// The writers of the process. They are the same unless the log goes to standard output.
#[derive(Debug)]
pub(super) struct Output {
    log: Writer,
    stderr: Writer,
}

/// The numbers of lines that were not written since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LostLines {
    /// Lines that exceeded the rate limit of their kind.
    pub(crate) suppressed: u64,
    /// Lines outside the audit log that the log collector did not take.
    pub(crate) dropped: u64,
    /// Audit lines that the log collector did not take.
    pub(crate) audit: u64,
}

impl Output {
    /// Starts the writers, and sends panic messages through them.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub(super) fn start(target: LogTarget) -> io::Result<&'static Self> {
        let stderr = Writer::start(io::stderr())?;
        let log = match target {
            LogTarget::Stderr => stderr.clone(),
            LogTarget::Stdout => Writer::start(io::stdout())?,
        };
        let output = OUTPUT.get_or_init(|| Self { log, stderr });
        std::panic::set_hook(Box::new(report_panic));
        Ok(output)
    }
}

impl MakeWriter<'_> for &'static Output {
    type Writer = Line;

    fn make_writer(&self) -> Line {
        Line(&self.log, Priority::Normal)
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> Line {
        if metadata.target().starts_with(audit::TARGET) {
            return Line(&self.log, Priority::High);
        }
        self.make_writer()
    }
}

/// The destination of one log line, which the formatter passes in a single write.
#[derive(Debug)]
pub(super) struct Line(&'static Writer, Priority);

impl Write for Line {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push(self.1, line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Counts a line against the rate limit of its kind, and returns whether it may be written.
pub(super) fn admits(event: &Event<'_>) -> bool {
    let target = event.metadata().target();
    // The reports of this module are already limited to one per kind and interval.
    if target == module_path!() || !rate_limit::applies_to(target) {
        return true;
    }
    RATE_LIMIT.lock().admits(event)
}

/// Prints text and a line break to standard error. In a node, the text follows the queued lines,
/// and the call does not block.
pub(crate) fn print_to_stderr(text: &str) {
    let line = format!("{text}\n");
    match OUTPUT.get() {
        Some(output) => output.stderr.push(Priority::High, line.as_bytes()),
        // There is no other place to report a failure.
        None => drop(io::stderr().write_all(line.as_bytes())),
    }
}

/// Waits up to [`FLUSH_TIMEOUT`] until all queued lines are written. Call it before the process
/// exits.
pub(crate) fn flush() {
    if let Some(output) = OUTPUT.get() {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        output.log.flush(deadline);
        output.stderr.flush(deadline);
    }
}

pub(crate) fn lost_lines() -> LostLines {
    let dropped = OUTPUT.get().map(|output| output.log.dropped());
    let dropped = dropped.unwrap_or_default();
    LostLines {
        suppressed: RATE_LIMIT.lock().suppressed,
        dropped: dropped.normal,
        audit: dropped.high,
    }
}

/// Ends each interval of the rate limit, and logs how many lines are missing. Never returns.
pub(crate) async fn report_lost_lines() {
    let mut reported = LostLines::default();
    loop {
        ticks::pause(rate_limit::INTERVAL).await;
        report_suppressed();
        let lost = lost_lines();
        let (lines, audit_lines) = (lost.dropped - reported.dropped, lost.audit - reported.audit);
        // While the collector is behind, this line could be dropped too.
        if lines + audit_lines > 0 && OUTPUT.get().is_some_and(|it| it.log.is_idle()) {
            tracing::warn!(
                lines,
                audit_lines,
                "dropped log lines that could not be written"
            );
            reported = lost;
        }
    }
}

/// Ends the current interval of the rate limit, and logs one line for each kind that exceeded it.
pub(crate) fn report_suppressed() {
    let suppressed = RATE_LIMIT.lock().end_interval();
    for Suppressed {
        statement,
        kind,
        lines,
    } in suppressed
    {
        let source = statement.target();
        if *statement.level() == Level::INFO {
            tracing::info!(lines, kind, source, "suppressed similar log lines");
        } else {
            tracing::warn!(lines, kind, source, "suppressed similar log lines");
        }
    }
}

/// Replaces the default panic hook, which writes to standard error directly.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print_to_stderr(&format!("thread '{name}' {panic}\n{backtrace}"));
    } else {
        print_to_stderr(&format!("thread '{name}' {panic}"));
    }
}
