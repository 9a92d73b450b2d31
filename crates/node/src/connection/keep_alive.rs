//! Connection deadlines: the keep alive timeout and the expiry of credentials.

use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use crate::connection::Connection;
use crate::connection::end::End;
use crate::connection::intake::Blocked;
use crate::metrics::causes::CloseCause;

/// A duration long enough to mean "no deadline".
const NO_DEADLINE: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// Minimum transfer rate of a packet that takes longer than 1.5 times the Keep Alive; about half
/// the rate of a satellite phone. A slower client is disconnected as if it were idle.
const PACKET_BYTES_PER_S_MIN: u64 = 128;

impl Connection {
    /// Returns when the credentials expire, if they do. The result follows from the wall clock and
    /// the current principal, so a caller must not keep it beyond one wait.
    ///
    /// # Errors
    /// The credentials have expired.
    pub(super) fn credentials_deadline(&self) -> Result<Option<Instant>, End> {
        let Some(expires_at) = self.client.principal.expires_at() else {
            return Ok(None);
        };
        match expires_at.duration_since(SystemTime::now()) {
            Ok(left) => Ok(Some(Instant::now() + left.min(NO_DEADLINE))),
            Err(_past) => Err(End::closed(CloseCause::TokenExpired)),
        }
    }

    /// Returns whether the broker has input of the client, and has chosen not to process it yet. The
    /// client's PINGREQ and acknowledgements may be behind that input. A client that does not read its
    /// responses has caused the wait itself.
    pub(super) fn is_delaying_input(&self, blocked: Option<Blocked>) -> bool {
        let has_input = !self.wire.input.is_empty() || self.has_unrouted_message();
        match blocked {
            Some(reason) => has_input && reason != Blocked::Output,
            None => self.gate.awaits_turn,
        }
    }

    /// Checks whether the keep alive has timed out. Delayed input counts as a sign of life.
    ///
    /// # Errors
    /// The deadline has passed.
    pub(super) fn check_keep_alive(&mut self, blocked: Option<Blocked>) -> Result<(), End> {
        if self.is_delaying_input(blocked) {
            self.wire.last_packet = Instant::now();
        }
        if self.keep_alive_deadline() <= Instant::now() {
            return Err(End::closed(CloseCause::KeepAlive));
        }
        Ok(())
    }

    /// Returns 1.5 times the Keep Alive after the last packet [MQTT-3.1.2-22]. The deadline is
    /// extended while a large packet arrives fast enough, because the client cannot send PINGREQ in
    /// the middle of it.
    pub(super) fn keep_alive_deadline(&self) -> Instant {
        let keep_alive_s = u64::from(self.client.keep_alive_s);
        if keep_alive_s == 0 {
            return Instant::now() + NO_DEADLINE;
        }
        let idle_timeout = Duration::from_millis(keep_alive_s.saturating_mul(1500));
        let unfinished = u64::try_from(self.wire.input.len()).unwrap_or(u64::MAX);
        let earned =
            Duration::from_millis(unfinished.saturating_mul(1000) / PACKET_BYTES_PER_S_MIN);
        let since = self.wire.last_bytes.min(self.wire.last_packet + earned);
        since.max(self.wire.last_packet) + idle_timeout
    }
}
