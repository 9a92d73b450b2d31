//! The window that a hosted session is asked to keep, which can differ from that of its client.

use super::{Context, Output, Sender};
use crate::limits::Lookahead;

/// The most by which the session's window is widened. Beyond it, allowed messages wait for
/// withheld ones.
const EXTRA_WINDOW_MAX: usize = 32_768;
/// The most by which the window runs ahead of the withheld messages, which bounds the work of a
/// log entry.
const EXTRA_STEP_MAX: usize = 2_048;

/// What the sender last requested of the session, beyond its own window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Widening {
    /// Additional slots, which replace those that withheld messages occupy.
    pub(super) extra_window: u16,
    lookahead: Lookahead,
}

impl Sender {
    /// Limits the window of a hosted session to `max`, or lifts an earlier limit. Returns the request to
    /// the session if that changes its window. What the session has already assigned is still sent.
    #[doc(hidden)]
    pub fn limit_window(&mut self, max: u16) -> Option<Output> {
        let window = self.quota.min(max);
        if !self.is_hosted || window == self.window {
            return None;
        }
        self.window = window;
        Some(self.window_request())
    }

    /// Requests the lookahead, and a window that lets allowed messages pass the withheld ones.
    pub(super) fn adjust_window(&mut self, context: &mut Context<'_>) {
        let extra_window = self.needed_extra_window(context);
        let messages = self.ack_rate.lookahead();
        let is_current = extra_window == self.widening.extra_window
            && messages == self.widening.lookahead.messages;
        if is_current || !context.facts.may_widen() {
            return;
        }
        let bytes = if messages == 0 {
            0
        } else {
            context.facts.bounds().lookahead.bytes
        };
        self.widening = Widening {
            extra_window,
            lookahead: Lookahead { messages, bytes },
        };
        context.out.push(self.window_request());
    }

    fn window_request(&self) -> Output {
        Output::SetWindow {
            window: self.window.saturating_add(self.widening.extra_window),
            lookahead: self.widening.lookahead,
        }
    }

    /// Returns more slots than there are withheld messages, so that a long backlog takes few log
    /// entries.
    fn needed_extra_window(&self, context: &Context<'_>) -> u16 {
        let withheld = self.withheld_len();
        // If nothing is allowed, the backlog may as well stay in the session's queue.
        if withheld == 0 || !context.facts.may_receive_some() {
            return 0;
        }
        if withheld <= usize::from(self.widening.extra_window) {
            return self.widening.extra_window;
        }
        let extra = (withheld + withheld.min(EXTRA_STEP_MAX)).min(EXTRA_WINDOW_MAX);
        extra.try_into().unwrap_or(u16::MAX)
    }
}
