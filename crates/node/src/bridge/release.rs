//! Frees packet IDs in the remote session before a bridge forwards anything.
//!
//! The PUBCOMP packets can wait behind incoming messages, and Mosquitto discards them while its output
//! queue is full. The bridge therefore sends all PUBREL packets at once, and a later connection repeats
//! only those that got no response.

use std::collections::BTreeSet;
use std::time::Duration;

use codec::PacketId;
use tokio::time::timeout;

use super::error::BridgeError;
use super::remote::Remote;
use super::retry::Backoff;
use super::{Attempts, BridgeTask};

/// The first attempt may take this many times the bridge's `response_timeout`.
const RESPONSE_TIMEOUTS: u32 = 4;
/// After this many refusals, a broker that is not known to support QoS 2 is assumed not to.
const REFUSALS_MAX: u32 = 3;

/// The progress of a release. It is valid only until the bridge uses the packet IDs again.
#[derive(Debug, Default)]
pub(super) struct Release {
    /// The responses, each with the index of the URL that sent it. Another URL may lead to another session.
    completed: BTreeSet<(usize, PacketId)>,
    /// The attempts that timed out without a response. Each one doubles the time limit, so that the
    /// bridge eventually gets past a backlog that every connection receives first.
    timeouts: u32,
    /// The connections on which the broker responded to a ping, but to none of the PUBRELs that followed.
    refusals: u32,
}

impl Release {
    /// Returns whether the remote broker has responded to any PUBREL.
    fn has_response(&self) -> bool {
        !self.completed.is_empty()
    }

    /// Returns those of `packet_ids` for which the broker at `url` has yet to respond, in order.
    fn remaining(&self, url: usize, packet_ids: &[PacketId]) -> Vec<PacketId> {
        let mut remaining = packet_ids.to_vec();
        remaining.retain(|packet_id| !self.completed.contains(&(url, *packet_id)));
        remaining
    }

    fn time_limit(&self, response_timeout: Duration) -> Duration {
        response_timeout
            .saturating_mul(RESPONSE_TIMEOUTS)
            .saturating_mul(2_u32.saturating_pow(self.timeouts))
    }

    /// Records an attempt that ended without any response.
    fn on_no_response(&mut self, cause: &BridgeError) {
        if matches!(cause, BridgeError::ReleaseTimeout(_)) {
            self.timeouts = self.timeouts.saturating_add(1);
        }
    }

    /// Records that the PUBRELs have failed on a connection that had worked until then.
    fn on_failure_after_ping(&mut self, cause: &BridgeError) {
        // The responses may still be behind a backlog.
        if matches!(cause, BridgeError::ReleaseTimeout(_)) {
            return;
        }
        if matches!(cause, BridgeError::RequestIgnored(_)) {
            // The broker has read every PUBREL, so another attempt would release nothing more.
            self.refusals = REFUSALS_MAX;
        } else {
            self.refusals = self.refusals.saturating_add(1);
        }
    }
}

impl BridgeTask {
    /// Sends PUBREL for each packet ID that no earlier attempt has released, and waits for the responses.
    ///
    /// # Errors
    /// The connection fails, or the broker does not respond in time.
    pub(super) async fn release(
        &self,
        remote: &mut Remote,
        packet_ids: &[PacketId],
        attempts: &mut Attempts,
    ) -> Result<(), BridgeError> {
        let release = &mut attempts.release;
        let sent = release.remaining(attempts.url, packet_ids);
        let limit = release.time_limit(self.bridge.response_timeout);
        let responses = remote.link.release(&sent, |packet_id| {
            release.completed.insert((attempts.url, packet_id));
        });
        let cause = match timeout(limit, responses).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error,
            Err(_elapsed) => BridgeError::ReleaseTimeout(limit),
        };
        let remaining = release.remaining(attempts.url, &sent).len();
        if remaining == sent.len() {
            release.on_no_response(&cause);
        } else {
            attempts.backoff = Backoff::default();
        }
        Err(BridgeError::Unreleased {
            remaining,
            cause: Box::new(cause),
        })
    }

    /// Sends PUBREL for each packet ID, unless the remote broker seems to lack QoS 2.
    ///
    /// # Errors
    /// The connection fails, or the broker does not respond in time.
    pub(super) async fn release_if_supported(
        &self,
        remote: &mut Remote,
        packet_ids: &[PacketId],
        attempts: &mut Attempts,
    ) -> Result<(), BridgeError> {
        if packet_ids.is_empty() || attempts.release.has_response() {
            return self.release(remote, packet_ids, attempts).await;
        }
        if attempts.release.refusals >= REFUSALS_MAX {
            tracing::warn!(
                bridge = %self.bridge.name,
                packet_ids = packet_ids.len(),
                "the remote broker does not respond to PUBREL, and may never deliver the messages \
                 that it has received at QoS 2"
            );
            return Ok(());
        }
        // A ping goes first, because a connection that fails without any PUBREL says nothing about QoS 2.
        let limit = attempts.release.time_limit(self.bridge.response_timeout);
        let pinged = timeout(limit, remote.link.ping()).await;
        if let Err(cause) = pinged.unwrap_or(Err(BridgeError::ReleaseTimeout(limit))) {
            attempts.release.on_no_response(&cause);
            return Err(BridgeError::PingBeforeRelease(Box::new(cause)));
        }
        let released = self.release(remote, packet_ids, attempts).await;
        if let Err(BridgeError::Unreleased { cause, .. }) = &released {
            attempts.release.on_failure_after_ping(cause);
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_counts_only_at_the_url_that_sent_it() {
        let [first, second, third] = [9, 2, 5].map(|number| PacketId::new(number).unwrap());
        let all = [first, second, third];
        let mut release = Release::default();
        release.completed.insert((0, second));
        assert_eq!(release.remaining(1, &all), all);
        assert_eq!(release.remaining(0, &all), [first, third]);
    }

    #[test]
    fn a_timeout_doubles_the_time_limit() {
        let second = Duration::from_secs(1);
        let mut release = Release::default();
        release.on_no_response(&BridgeError::Closed);
        for expected_s in [4, 8, 16] {
            let limit = release.time_limit(second);
            assert_eq!(limit, second * expected_s);
            release.on_no_response(&BridgeError::ReleaseTimeout(limit));
        }
    }

    #[test]
    fn a_failure_counts_by_what_it_shows_about_the_broker() {
        let timed_out = BridgeError::ReleaseTimeout(Duration::from_secs(1));
        let ignored = BridgeError::RequestIgnored(codec::PacketType::Pubrel);
        for (cause, refusals) in [
            (timed_out, 0),
            (BridgeError::Closed, 1),
            (ignored, REFUSALS_MAX),
        ] {
            let mut release = Release::default();
            release.on_failure_after_ping(&cause);
            assert_eq!(release.refusals, refusals);
        }
    }
}
