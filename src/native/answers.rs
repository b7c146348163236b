//! Answers on their way to a client: those that wait for free space in the write buffer, and the resources that
//! buffered ones hand over.

use std::collections::VecDeque;

use trine_protocol::frame::Frame;
use trine_replica::claim::Won;

/// The answers of one connection.
#[derive(Debug, Default)]
pub(super) struct Answers {
    /// The answers that wait for free space, oldest first, with the resources that they hand over.
    waiting: VecDeque<(Frame, Option<Won>)>,
    waiting_bytes: usize,
    /// The acquired resources of the answers in the write buffer, each with the stream offset at which its answer ends.
    unsent: VecDeque<(u64, Won)>,
    /// Bytes written in all.
    sent_bytes: u64,
}

impl Answers {
    /// Bytes of the answers that wait for free space.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Keeps an answer until there is free space.
    pub(super) fn wait(&mut self, frame: Frame, won: Option<Won>) {
        self.waiting_bytes += frame.wire_bytes();
        self.waiting.push_back((frame, won));
    }

    /// The next answer to write.
    pub(super) fn next(&mut self) -> Option<(Frame, Option<Won>)> {
        let (frame, won) = self.waiting.pop_front()?;
        self.waiting_bytes -= frame.wire_bytes();
        Some((frame, won))
    }

    /// Records the acquired resources of the last answer in the write buffer, which now holds `buffer_bytes`.
    pub(super) fn buffered(&mut self, buffer_bytes: usize, won: Won) {
        self.unsent.push_back((self.sent_bytes + buffer_bytes as u64, won));
    }

    /// Records that `bytes` have left the write buffer.
    pub(super) fn sent(&mut self, bytes: usize) {
        self.sent_bytes += bytes as u64;
        while self.unsent.front().is_some_and(|(end, _)| *end <= self.sent_bytes) {
            self.unsent.pop_front();
        }
    }

    /// Takes the acquired resources of the answers that still wait for free space.
    pub(super) fn unbuffered(&mut self) -> impl Iterator<Item = Won> {
        std::iter::from_fn(|| self.next()).filter_map(|(_, won)| won)
    }

    /// Takes the acquired resources of the answers whose end has not left the write buffer.
    pub(super) fn unsent(&mut self) -> impl Iterator<Item = Won> {
        self.unsent.drain(..).map(|(_, won)| won)
    }
}
