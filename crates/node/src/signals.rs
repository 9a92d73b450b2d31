//! Handles the signals that stop a process or reload its configuration.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::StartError;

/// How a process handles SIGHUP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hangup {
    /// Stop, because the terminal was closed. Used by commands that run in the foreground.
    Stops,
    /// Reload the configuration and continue.
    Reloads,
}

/// The action that a signal requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SignalAction {
    /// Shut down the process.
    Stop,
    /// Reload the configuration and continue.
    Reload,
}

/// Handlers for SIGINT (Ctrl-C), SIGTERM and SIGHUP.
///
/// Install them before starting anything that needs an orderly shutdown. Until then, these signals
/// terminate the process immediately.
#[derive(Debug)]
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    on_hangup: Hangup,
}

impl StopSignals {
    /// Installs the handlers for the rest of the process's lifetime. Requires a tokio runtime.
    ///
    /// # Errors
    /// [`StartError::Failed`] if the operating system rejects a handler.
    pub(crate) fn install(on_hangup: Hangup) -> Result<Self, StartError> {
        let register = |kind| {
            signal(kind)
                .map_err(|error| StartError::failed("cannot install signal handlers", error))
        };
        Ok(Self {
            interrupt: register(SignalKind::interrupt())?,
            terminate: register(SignalKind::terminate())?,
            hangup: register(SignalKind::hangup())?,
            on_hangup,
        })
    }

    /// Waits for the next stop signal, and ignores reload signals. Cancel-safe.
    pub(crate) async fn any(&mut self) {
        while self.next().await == SignalAction::Reload {}
    }

    /// Waits for the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.interrupt.recv() => SignalAction::Stop,
            _ = self.terminate.recv() => SignalAction::Stop,
            _ = self.hangup.recv() => match self.on_hangup {
                Hangup::Stops => SignalAction::Stop,
                Hangup::Reloads => SignalAction::Reload,
            },
        }
    }
}
