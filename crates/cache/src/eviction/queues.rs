//! The small and the main queue, as linked lists through one table, so that any line leaves its queue in one step.

use std::sync::Arc;

use super::Visits;

/// A line's index in the table, valid until the line is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place(u32);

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
    older: Option<Place>,
    younger: Option<Place>,
}

/// The ends and the sums of a queue.
#[derive(Clone, Debug, Default)]
pub(super) struct Queue {
    pub(super) oldest: Option<Place>,
    youngest: Option<Place>,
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
    free: Vec<Place>,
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

    /// The line at a place.
    ///
    /// # Panics
    /// If there is none: a place is invalid after [`Queues::remove`].
    pub(super) fn entry(&self, place: Place) -> &Entry {
        self.entries[place.0 as usize].as_ref().expect("a place has a line until that is removed")
    }

    fn entry_mut(&mut self, place: Place) -> &mut Entry {
        self.entries[place.0 as usize].as_mut().expect("a place has a line until that is removed")
    }

    /// The lines at so many places of the table, from `hand` on. Moves the hand, at the end to the beginning.
    pub(super) fn walk<'a>(&'a self, hand: &mut usize, places: usize) -> impl Iterator<Item = &'a Entry> + use<'a> {
        let from = *hand;
        *hand = if from + places < self.entries.len() { from + places } else { 0 };
        self.entries.iter().skip(from).take(places).flatten()
    }

    /// Adds a line at the young end.
    pub(super) fn push(&mut self, which: Which, key: Arc<str>, bytes: usize) -> Place {
        let visits = Visits::counted();
        let entry = Entry { key, bytes, visits, which, older: None, younger: None };
        let place = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            Place(u32::try_from(self.entries.len() - 1).expect("fewer lines than 2^32"))
        });
        self.entries[place.0 as usize] = Some(entry);
        self.link(place, which, End::Youngest);
        place
    }

    /// Removes a line. Another one may get its place.
    pub(super) fn remove(&mut self, place: Place) -> Entry {
        self.unlink(place);
        let entry = self.entries[place.0 as usize].take().expect("a place has a line until that is removed");
        self.free.push(place);
        if self.queues.iter().all(|queue| queue.lines == 0) {
            // All lines go together when their lease expires, and should give back their memory then.
            self.entries = Vec::new();
            self.free = Vec::new();
        }
        entry
    }

    /// Moves a line to an end of a queue.
    pub(super) fn shift(&mut self, place: Place, which: Which, end: End) {
        self.unlink(place);
        self.link(place, which, end);
    }

    pub(super) fn resize(&mut self, place: Place, bytes: usize) {
        let entry = self.entry_mut(place);
        let which = entry.which;
        let before = std::mem::replace(&mut entry.bytes, bytes);
        let queue = self.queue_mut(which);
        queue.bytes = queue.bytes - before + bytes;
    }

    fn link(&mut self, place: Place, which: Which, end: End) {
        let queue = self.queue_mut(which);
        let neighbour = match end {
            End::Oldest => queue.oldest.replace(place),
            End::Youngest => queue.youngest.replace(place),
        };
        if neighbour.is_none() {
            queue.oldest = Some(place);
            queue.youngest = Some(place);
        }
        let (older, younger) = if end == End::Oldest { (None, neighbour) } else { (neighbour, None) };
        let entry = self.entry_mut(place);
        entry.which = which;
        entry.older = older;
        entry.younger = younger;
        let bytes = entry.bytes;
        if let Some(older) = older {
            self.entry_mut(older).younger = Some(place);
        }
        if let Some(younger) = younger {
            self.entry_mut(younger).older = Some(place);
        }
        let queue = self.queue_mut(which);
        queue.lines += 1;
        queue.bytes += bytes;
    }

    fn unlink(&mut self, place: Place) {
        let entry = self.entry_mut(place);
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
        let next = |entry: &&Entry| entry.younger.map(|place| self.entry(place));
        std::iter::successors(self.queue(which).oldest.map(|place| self.entry(place)), next)
    }

    /// The size of the table, free places included.
    #[cfg(test)]
    pub(super) fn places(&self) -> usize {
        self.entries.len()
    }
}
