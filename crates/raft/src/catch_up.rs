//! Sends committed entries to a follower that is behind, no faster than its link and its disk take them.
//!
//! New entries arrive at the rate of the clients, but a backlog could be sent all at once. On a narrow link it would
//! then wait for many seconds, and so would the heartbeats of all groups behind it. So a
//! [window](trine_primitives::window) limits the bytes in flight. No commit waits for it while a majority keeps up.

use std::collections::VecDeque;

use trine_primitives::ids::Index;
use trine_primitives::window::{Limits, Window};

use super::log::{batch_length, entry_bytes};
use super::message::Entry;

const LIMITS: Limits =
    Limits { bytes_min: 32 * 1024, bytes_initial: 256 * 1024, bytes_max: 64 * 1024 * 1024, target_us: 250_000 };
/// The window is divided into this many appends at least, so that answers come while others are on their way.
const APPENDS_MIN: u64 = 4;

/// One follower's way through the committed entries.
#[derive(Clone, Debug)]
pub(super) struct CatchUp {
    window: Window,
    /// The last index, the bytes and the send time of each unanswered append.
    in_flight: VecDeque<(Index, u64, u64)>,
    /// Consecutive entries that were read from the archive.
    archived: Vec<Entry>,
    /// The first entry of a read that storage has not answered.
    reading: Option<Index>,
}

impl CatchUp {
    pub(super) fn new() -> Self {
        Self { window: Window::new(LIMITS), in_flight: VecDeque::new(), archived: Vec::new(), reading: None }
    }

    /// How large the next append may be. None if the window is full.
    pub(super) fn append_bytes_max(&self) -> Option<usize> {
        self.window.has_room().then_some((self.window.size() / APPENDS_MIN) as usize)
    }

    pub(super) fn on_sent(&mut self, entries: &[Entry], now_us: u64) {
        let Some(last) = entries.last() else { return };
        let bytes = entries.iter().map(|entry| entry_bytes(entry) as u64).sum();
        self.window.begin(bytes, now_us);
        self.in_flight.push_back((last.index, bytes, now_us));
    }

    #[inline]
    pub(super) fn on_acknowledged(&mut self, index: Index, now_us: u64) {
        while let Some((_, bytes, sent_us)) = self.in_flight.pop_front_if(|(last, ..)| *last <= index) {
            self.window.finish(bytes, sent_us, now_us);
        }
    }

    /// Forgets the appends in flight, which will be sent again.
    pub(super) fn restart(&mut self) {
        if !self.in_flight.is_empty() {
            self.in_flight.clear();
            self.window = Window::new(LIMITS);
        }
    }

    /// The archived entries from `next` on that fit into `bytes_max`. None if they have to be read first.
    pub(super) fn archived_batch(&self, next: Index, bytes_max: usize) -> Option<Vec<Entry>> {
        let offset = next.checked_sub(self.archived.first()?.index)?;
        let rest = self.archived.get(usize::try_from(offset).ok()?..).filter(|rest| !rest.is_empty())?;
        Some(rest[..batch_length(rest.iter(), bytes_max)].to_vec())
    }

    /// Notes that the entries from `next` on are needed. Returns false if a read is under way already.
    pub(super) fn begin_read(&mut self, next: Index) -> bool {
        let is_new = self.reading.is_none();
        self.reading.get_or_insert(next);
        is_new
    }

    pub(super) fn on_read(&mut self, from: Index, entries: &[Entry]) {
        if self.reading.take_if(|asked| *asked == from).is_some() {
            self.archived = entries.to_vec();
        }
    }

    pub(super) fn forget_archived(&mut self) {
        self.archived = Vec::new();
        self.reading = None;
    }
}
