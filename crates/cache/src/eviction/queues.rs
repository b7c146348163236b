//! The small and the main queue, as linked lists through one table, so that any line leaves its queue in one step.

use std::sync::Arc;

use super::Visits;

/// A line's index in the table, valid until the line is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LineIndex(u32);

/// One of the two queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Which {
    /// New lines, on trial.
    Small,
    /// Lines that were read again.
    Main,
}

/// One line.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: Arc<str>,
    pub(super) bytes: usize,
    pub(super) visits: Visits,
    pub(super) which: Which,
    older: Option<LineIndex>,
    younger: Option<LineIndex>,
}

/// The ends and the sums of a queue.
#[derive(Clone, Debug, Default)]
pub(super) struct Queue {
    pub(super) oldest: Option<LineIndex>,
    youngest: Option<LineIndex>,
    pub(super) lines: usize,
    pub(super) bytes: usize,
}

/// An end of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The next candidate for eviction.
    Oldest,
    /// The last one.
    Youngest,
}

/// Both queues.
#[derive(Clone, Debug, Default)]
pub(super) struct Queues {
    entries: Vec<Option<Entry>>,
    free: Vec<LineIndex>,
    /// By [`Which`].
    queues: [Queue; 2],
}

impl Queues {
    pub(super) fn queue(&self, which: Which) -> &Queue {
        &self.queues[which as usize]
    }

    fn queue_mut(&mut self, which: Which) -> &mut Queue {
        &mut self.queues[which as usize]
    }

    /// The line at an index.
    ///
    /// # Panics
    /// If there is none: an index is invalid after [`Queues::remove`].
    pub(super) fn entry(&self, index: LineIndex) -> &Entry {
        self.entries[index.0 as usize].as_ref().expect("an index has a line until that is removed")
    }

    fn entry_mut(&mut self, index: LineIndex) -> &mut Entry {
        self.entries[index.0 as usize].as_mut().expect("an index has a line until that is removed")
    }

    /// The lines in the next `count` slots of the table, from `hand` on. Advances the hand, which wraps around at the
    /// end.
    pub(super) fn walk<'a>(&'a self, hand: &mut usize, count: usize) -> impl Iterator<Item = &'a Entry> + use<'a> {
        let from = *hand;
        *hand = if from + count < self.entries.len() { from + count } else { 0 };
        self.entries.iter().skip(from).take(count).flatten()
    }

    /// Adds a line at the young end.
    pub(super) fn push(&mut self, which: Which, key: Arc<str>, bytes: usize) -> LineIndex {
        let visits = Visits::counted();
        let entry = Entry { key, bytes, visits, which, older: None, younger: None };
        let index = match self.free.pop() {
            Some(free) => free,
            None => {
                let next = u32::try_from(self.entries.len()).expect("fewer lines than 2^32");
                self.entries.push(None);
                LineIndex(next)
            }
        };
        self.entries[index.0 as usize] = Some(entry);
        self.link(index, which, End::Youngest);
        index
    }

    /// Removes a line. Another one may get its index.
    pub(super) fn remove(&mut self, index: LineIndex) -> Entry {
        self.unlink(index);
        let entry = self.entries[index.0 as usize].take().expect("an index has a line until that is removed");
        self.free.push(index);
        if self.queues.iter().all(|queue| queue.lines == 0) {
            // All lines go together when their lease expires, and should give back their memory then.
            self.entries = Vec::new();
            self.free = Vec::new();
        }
        entry
    }

    /// Moves a line to an end of a queue.
    pub(super) fn shift(&mut self, index: LineIndex, which: Which, end: End) {
        self.unlink(index);
        self.link(index, which, end);
    }

    pub(super) fn resize(&mut self, index: LineIndex, bytes: usize) {
        let entry = self.entry_mut(index);
        let which = entry.which;
        let before = std::mem::replace(&mut entry.bytes, bytes);
        let queue = self.queue_mut(which);
        queue.bytes = queue.bytes - before + bytes;
    }

    fn link(&mut self, index: LineIndex, which: Which, end: End) {
        let queue = self.queue_mut(which);
        let neighbour = match end {
            End::Oldest => queue.oldest.replace(index),
            End::Youngest => queue.youngest.replace(index),
        };
        if neighbour.is_none() {
            queue.oldest = Some(index);
            queue.youngest = Some(index);
        }
        let older = if end == End::Youngest { neighbour } else { None };
        let younger = if end == End::Oldest { neighbour } else { None };
        let entry = self.entry_mut(index);
        entry.which = which;
        entry.older = older;
        entry.younger = younger;
        let bytes = entry.bytes;
        if let Some(older) = older {
            self.entry_mut(older).younger = Some(index);
        }
        if let Some(younger) = younger {
            self.entry_mut(younger).older = Some(index);
        }
        let queue = self.queue_mut(which);
        queue.lines += 1;
        queue.bytes += bytes;
    }

    fn unlink(&mut self, index: LineIndex) {
        let entry = self.entry_mut(index);
        let which = entry.which;
        let bytes = entry.bytes;
        let older = entry.older.take();
        let younger = entry.younger.take();
        match older {
            Some(older) => self.entry_mut(older).younger = younger,
            None => self.queue_mut(which).oldest = younger,
        }
        match younger {
            Some(younger) => self.entry_mut(younger).older = older,
            None => self.queue_mut(which).youngest = older,
        }
        let queue = self.queue_mut(which);
        queue.lines -= 1;
        queue.bytes -= bytes;
    }

    /// The lines of a queue, oldest first.
    pub(super) fn iter(&self, which: Which) -> impl Iterator<Item = &Entry> {
        let next = |entry: &&Entry| entry.younger.map(|index| self.entry(index));
        std::iter::successors(self.queue(which).oldest.map(|index| self.entry(index)), next)
    }

    /// The size of the table, free slots included.
    #[cfg(test)]
    pub(super) fn table_len(&self) -> usize {
        self.entries.len()
    }
}
