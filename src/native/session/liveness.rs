//! Notices a client that has fallen silent, reads no answers, or sends a frame too slowly.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use trine_gateway::Gateway;
use trine_protocol::frame::Frame;

use super::ClientTask;
use crate::native::limits::{IDLE_MAX, PING_AFTER, WRITE_DEADLINE, is_late};

impl<G: Gateway, S: AsyncRead + AsyncWrite + Unpin> ClientTask<G, S> {
    /// Checks the deadlines, and pings a silent client.
    pub(super) fn is_unresponsive(&mut self, now_us: u64) -> bool {
        let passed = |since_us: u64| Duration::from_micros(now_us.saturating_sub(since_us));
        match (self.connection.waiting_bytes(), self.stuck_us) {
            (0, _) => self.stuck_us = None,
            (_, None) => self.stuck_us = Some(now_us),
            (_, Some(since_us)) if passed(since_us) >= WRITE_DEADLINE => return true,
            _ => {}
        }
        let silence = passed(self.heard_us);
        if self.ended.is_none() && silence >= PING_AFTER && !self.pinged {
            self.pinged = true;
            self.put(&Frame::ping(0));
        }
        // If this side does not read, the silence is not the client's fault.
        self.ended.is_none() && self.may_take() && silence >= IDLE_MAX
    }

    /// Counts the seconds for which a frame has been arriving, and returns whether they are too many. While this
    /// process is stopped or does not read, none are counted.
    pub(super) fn is_too_slow(&mut self) -> bool {
        let bytes = self.connection.arrived_bytes();
        if bytes == 0 {
            self.frame_seconds = 0;
        } else if self.ended.is_none() && self.may_take() {
            self.frame_seconds += 1;
        }
        is_late(self.frame_seconds, bytes)
    }
}
