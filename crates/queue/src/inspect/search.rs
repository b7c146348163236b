//! One step of a search: looks at the next messages of a queue, and says which of their bodies it needs.
//!
//! Bodies and headers are on disk. So [`State::search`] applies the criteria that memory can answer, and
//! [`Scan::finish`] the others once the caller has read the rest.
//!
//! # Unchanged since a moment
//! An id says when a message came, and a token when it was delivered. [`Changes`] has the token of the entry in which it
//! took any other state. No record has those, so a replica refuses a moment from before its restart.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use trine_base::ids::{At, Index};
use trine_protocol::Error;
use trine_protocol::ErrorCode::VersionMismatch;
use trine_protocol::cause::{cause_of, has_cause};
use trine_protocol::limits::{BATCH_MAX, SEARCH_LOOKS_MAX};
use trine_protocol::queue::{
    AttemptEnd, CauseGroup, DeadReason, FoundMessage, Header, MessageFailure, MessageFilter, MessageState,
    MessagesFound, Moment, PeekedMessage, Pick, SearchMessages, SearchPlace, SearchState, Wanted,
};

use super::history::task_of;
use super::queries::Instants;
use crate::state::State;
use crate::store::queues::Queue;
use crate::store::table::Slot;

/// Bytes of the bodies that one step reads, beyond its first. The replica searches them between two entries.
const READ_BYTES_MAX: usize = 128 * 1024;
pub(crate) const TIMED_OUT: &str = "timed out";
pub(crate) const NO_REASON: &str = "no reason was given";

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    /// The first token for which `tokens` is complete.
    first_token: u64,
    /// Messages with lower ids were restored from records.
    pub(super) first_id: Index,
    /// The index of the current entry, its first id and its token.
    index: Index,
    id: Index,
    token: u64,
    tokens: BTreeMap<Index, u64>,
}

impl Changes {
    /// Notes that a message has changed its state without a new delivery.
    pub(crate) fn note(&mut self, id: Index) {
        if id < self.id {
            self.tokens.insert(id, self.token);
        }
    }

    pub(crate) fn forget(&mut self, id: Index) {
        self.tokens.remove(&id);
    }
}

/// A step whose bodies are not read yet.
#[derive(Clone, Debug)]
pub struct Scan {
    request: SearchMessages,
    /// The date less elapsed time.
    date_ahead_ms: i64,
    now: Instants,
    found: MessagesFound,
    causes: BTreeMap<String, CauseGroup>,
    /// Each with the number of messages that were looked at up to it.
    unread: Vec<(FoundMessage, u64)>,
}

impl Scan {
    /// The messages whose bodies [`Scan::finish`] needs.
    pub fn unread(&self) -> Vec<Index> {
        self.unread.iter().map(|(found, _)| found.message.id).collect()
    }

    /// The answer. `fill` adds its body and headers to a message, and returns None if the message is gone.
    pub fn finish(mut self, fill: &dyn Fn(PeekedMessage) -> Option<PeekedMessage>) -> MessagesFound {
        let needle = self.request.filter.text.to_lowercase();
        for (found, examined) in std::mem::take(&mut self.unread) {
            let Some(message) = fill(found.message) else { continue };
            let died_of = Header::find(&message.attributes.headers, Header::DIED_OF);
            let arrived_ms = self.now.elapsed_ms.saturating_sub(message.age_ms);
            let failure = match died_of.filter(|_| message.dead.is_none() && !found.retrying) {
                Some(reason) => Some(self.failure((reason, arrived_ms))),
                None => found.failure,
            };
            let task = task_of(&message.body).unwrap_or_default().to_owned();
            let mut found = FoundMessage { message, failure, task, ..found };
            let MessageFilter { task, cause, .. } = &self.request.filter;
            if (task.is_empty() || *task == found.task)
                && (cause.is_empty() || found.failure.as_ref().is_some_and(|it| has_cause(&it.reason, cause)))
                && (needle.is_empty() || has_text(&found, &needle))
            {
                let PeekedMessage { id, token, state, .. } = found.message;
                self.tally(Pick { id, token, state }, || found.failure.clone());
                let place = found.place;
                if self.request.wants == Wanted::Messages {
                    let ended = found.message.history.iter_mut().map(|attempt| &mut attempt.ended_ms);
                    let times = found.message.dead.iter_mut().map(|dead| &mut dead.since_ms).chain(ended);
                    times.for_each(|ms| *ms = ms.saturating_add_signed(self.date_ahead_ms));
                    self.found.messages.push(found);
                }
                if self.is_full(0) && examined < self.found.examined {
                    (self.found.next, self.found.examined) = (Some(place), examined);
                    break;
                }
            }
        }
        self.found.picks.sort_unstable_by_key(|pick| pick.id);
        MessagesFound { causes: self.causes.into_values().collect(), ..self.found }
    }

    fn failure(&self, (reason, elapsed_ms): (&str, u64)) -> MessageFailure {
        let at_ms = if elapsed_ms == 0 { 0 } else { elapsed_ms.saturating_add_signed(self.date_ahead_ms) };
        MessageFailure { reason: reason.to_owned(), at_ms }
    }

    fn tally(&mut self, pick: Pick, failure: impl FnOnce() -> Option<MessageFailure>) {
        self.found.matched += 1;
        match self.request.wants {
            Wanted::Picks => self.found.picks.push(pick),
            Wanted::Causes => {
                let Some(example) = failure() else { return };
                let (cause, first_ms) = (cause_of(&example.reason), example.at_ms);
                let group = self.causes.entry(cause.clone()).or_default();
                group.absorb(CauseGroup { cause, count: 1, first_ms, example, id: pick.id });
            }
            Wanted::Messages | Wanted::Count => {}
        }
    }

    /// Whether the answer would have all that it may with so many more.
    fn is_full(&self, more: usize) -> bool {
        let count_max = if self.request.count_max == 0 { BATCH_MAX } else { self.request.count_max };
        matches!(self.request.wants, Wanted::Messages | Wanted::Picks)
            && self.found.messages.len() + self.found.picks.len() + more >= count_max as usize
    }
}

/// A text without the escapes of JSON. One that is broken stays.
fn unescaped(text: &str) -> String {
    let (mut units, mut rest) = (Vec::new(), text);
    while let Some((plain, escape)) = rest.split_once('\\') {
        let hex = escape.strip_prefix('u').and_then(|digits| u16::from_str_radix(digits.get(..4)?, 16).ok());
        let (unit, length) = match (hex, escape.bytes().next()) {
            (Some(unit), _) => (unit, 5),
            (_, Some(b'n')) => (b'\n'.into(), 1),
            (_, Some(b't')) => (b'\t'.into(), 1),
            (_, Some(byte @ (b'"' | b'/' | b'\\'))) => (byte.into(), 1),
            _ => (b'\\'.into(), 0),
        };
        units.extend(plain.encode_utf16().chain([unit]));
        rest = &escape[length..];
    }
    String::from_utf16_lossy(&units) + rest
}

/// `needle` is in lower case.
fn has_text(FoundMessage { message, unique, failure, .. }: &FoundMessage, needle: &str) -> bool {
    let body = String::from_utf8_lossy(&message.body);
    let reasons = message.history.iter().filter_map(|attempt| match &attempt.end {
        AttemptEnd::GivenBack(reason) => Some(reason),
        AttemptEnd::TimedOut => None,
    });
    let headers = message.attributes.headers.iter().filter(|it| !it.tells_past()).map(|header| &header.value);
    let names = [unique, &message.attributes.key, &message.attributes.tenant];
    let others = names.into_iter().chain(failure.iter().map(|it| &it.reason)).chain(reasons).chain(headers);
    let mut texts = std::iter::once(&*body).chain(others.map(String::as_str)).filter(|text| !text.is_empty());
    let has = |text: &str| text.to_lowercase().contains(needle);
    texts.any(|text| has(text) || (text.contains('\\') && has(&unescaped(text))))
}

impl State {
    /// Starts an entry. Without this call, a search cannot tell which messages have changed.
    pub fn begin_entry(&mut self, at: At) {
        if self.changes.index == 0 {
            (self.changes.first_token, self.changes.first_id) = (at.token().saturating_sub(1), self.first_id(at));
        }
        (self.changes.index, self.changes.id, self.changes.token) = (at.index, self.first_id(at), at.token());
    }

    /// Takes a step of a search. The date is `date_ahead_ms` ahead of elapsed time.
    ///
    /// # Errors
    /// Those of [`SearchMessages`].
    pub fn search(&self, now: Instants, date_ahead_ms: i64, request: &SearchMessages) -> Result<Scan, Error> {
        request.check()?;
        let SearchMessages { filter, wants, after, as_of, .. } = request;
        if as_of.is_some_and(|as_of| as_of.token < self.changes.first_token) {
            let why = "the group's leader has restarted since the messages were counted: count them again";
            return Err(Error::new(VersionMismatch, why));
        }
        let moment = Moment { id: self.changes.index + 1 + self.id_offset(), token: self.changes.token };
        if as_of.is_some_and(|as_of| as_of.id > moment.id || as_of.token > moment.token) {
            return Err(Error::new(
                VersionMismatch,
                "as_of is from a count of another queue or partition: count again",
            ));
        }
        let found = MessagesFound { as_of: as_of.unwrap_or(moment), ..MessagesFound::default() };
        let (causes, unread) = (BTreeMap::new(), Vec::new());
        let mut scan = Scan { request: request.clone(), date_ahead_ms, now, found, causes, unread };
        let Some(slot) = self.find_unpartitioned(&request.queue)? else { return Ok(scan) };
        let queue = &self.queues[slot];
        scan.found.total = if filter.ids.is_empty() { queue.count(filter.state) } else { filter.ids.len() as u64 };
        if *wants == Wanted::Count && after.is_none() && as_of.is_none() && *filter == MessageFilter::of(filter.state) {
            (scan.found.matched, scan.found.examined) = (scan.found.total, scan.found.total);
            return Ok(scan);
        }
        let (mut bytes, mut last) = (0, *after);
        let may_miss = !filter.text.is_empty() || !filter.task.is_empty() || !filter.cause.is_empty();
        for (looks, place) in self.candidates(queue, request).enumerate() {
            let has_read_enough = scan.unread.len() == BATCH_MAX as usize || bytes >= READ_BYTES_MAX;
            let has_found_enough =
                scan.is_full(if may_miss && *wants == Wanted::Messages { 0 } else { scan.unread.len() });
            if looks == SEARCH_LOOKS_MAX || has_read_enough || has_found_enough {
                scan.found.next = last;
                break;
            }
            last = Some(place);
            let Some(state) = queue.state_of(place.id).filter(|state| queue.is_in(filter.state, *state, place.id))
            else {
                continue;
            };
            scan.found.examined += 1;
            bytes += self.look_at(&mut scan, slot, place, state);
        }
        Ok(scan)
    }

    /// Counts a message that matches, or notes that its body has to tell. Returns the bytes to read.
    fn look_at(&self, scan: &mut Scan, slot: Slot, place: SearchPlace, state: MessageState) -> usize {
        let (SearchMessages { filter, wants, as_of, .. }, id) = (&scan.request, place.id);
        let (queue, attributes) = (&self.queues[slot], self.attributes.get(&id));
        let token = queue.deliveries.get(id).map_or(0, |delivery| delivery.token);
        let changed = self.changes.tokens.get(&id).map_or(token, |changed| token.max(*changed));
        let (retrying, failure) = (queue.retrying.contains(&id), self.failure_of(queue, id));
        // Any other message may be a dead letter, whose cause is in a header.
        let knows_cause = retrying || state == MessageState::Dead;
        let (unique, task) = (self.unique_key(id), self.histories.task(id));
        let is = |wanted: &str, own: &str| wanted.is_empty() || wanted == own;
        let matches = as_of.is_none_or(|as_of| id < as_of.id && changed <= as_of.token)
            && is(&filter.unique, unique)
            && is(&filter.key, attributes.map_or("", |it| &it.key))
            && is(&filter.tenant, attributes.map_or("", |it| &it.tenant))
            && task.is_none_or(|task| is(&filter.task, task))
            && (filter.cause.is_empty() || !knows_cause || failure.is_some_and(|it| has_cause(it.0, &filter.cause)));
        if !matches {
            return 0;
        }
        let needs_body = *wants == Wanted::Messages
            || !filter.text.is_empty()
            || (!filter.task.is_empty() && task.is_none())
            || (!knows_cause && (*wants == Wanted::Causes || !filter.cause.is_empty()));
        let failure = failure.filter(|_| needs_body || *wants == Wanted::Causes).map(|it| scan.failure(it));
        if !needs_body {
            scan.tally(Pick { id, token, state }, || failure);
            return 0;
        }
        let message = self.peeked_message(scan.now, slot, id, state);
        let found = FoundMessage { message, place, retrying, unique: unique.to_owned(), task: String::new(), failure };
        scan.unread.push((found, scan.found.examined));
        self.answer_bytes(id)
    }

    /// The places that a search has yet to look at, in its order. Their messages may be in another state, or gone.
    fn candidates<'a>(
        &'a self,
        queue: &'a Queue,
        SearchMessages { filter, wants, after, as_of, .. }: &'a SearchMessages,
    ) -> Box<dyn Iterator<Item = SearchPlace> + 'a> {
        let rises = matches!(wants, Wanted::Count | Wanted::Picks);
        let mut named = BTreeSet::from_iter(filter.ids.iter().copied());
        let by_unique = named.is_empty() && !filter.unique.is_empty();
        if by_unique {
            named.extend(self.unique_holder(&queue.name, &filter.unique));
            named.extend(named.first().and_then(|holder| self.follower_of(*holder)));
        } else if named.is_empty() && !rises && filter.state == Some(SearchState::Dead) {
            let earlier = queue.deaths.range((Unbounded, after.map_or(Unbounded, |it| Excluded((it.order, it.id)))));
            return Box::new(earlier.rev().map(|&(order, id)| SearchPlace { order, id }));
        }
        let next = move |from: &Index| {
            let rest = if rises { (Excluded(*from), Unbounded) } else { (Unbounded, Excluded(*from)) };
            let nearest = |ids: &mut dyn DoubleEndedIterator<Item = &Index>| {
                if rises { ids.next().copied() } else { ids.next_back().copied() }
            };
            match filter.state {
                // A dead job has its unique key, and does not hold it.
                _ if by_unique => {
                    let both = [&named, &queue.dead].into_iter().filter_map(|ids| nearest(&mut ids.range(rest)));
                    if rises { both.min() } else { both.max() }
                }
                _ if !named.is_empty() => nearest(&mut named.range(rest)),
                None if rises => queue.after(*from),
                None => queue.before(*from),
                Some(SearchState::Ready) if rises => queue.ready.after(*from),
                Some(SearchState::Ready) => queue.ready.before(*from),
                Some(SearchState::Delayed | SearchState::Scheduled) => nearest(&mut queue.delayed.range(rest)),
                Some(SearchState::Retrying) => nearest(&mut queue.retrying.range(rest)),
                Some(SearchState::InFlight) if rises => queue.deliveries.after(*from),
                Some(SearchState::InFlight) => queue.deliveries.before(*from),
                Some(SearchState::Dead) => nearest(&mut queue.dead.range(rest)),
            }
        };
        let start = after.map_or(if rises { 0 } else { Index::MAX }, |place| place.id);
        let end = as_of.filter(|_| rises).map_or(Index::MAX, |as_of| as_of.id);
        let ids = std::iter::successors(Some(start), next).skip(1).take_while(move |id| *id < end);
        Box::new(ids.map(|id| SearchPlace { order: 0, id }))
    }

    /// Why a message has died or last failed, and the elapsed time of that; 0 if that is unknown.
    pub(super) fn failure_of(&self, queue: &Queue, id: Index) -> Option<(&str, u64)> {
        let attributes = self.attributes.get(&id);
        let last = attributes.and_then(|it| it.history.last()).map(|attempt| match &attempt.end {
            AttemptEnd::TimedOut => (TIMED_OUT, attempt.ended_ms),
            AttemptEnd::GivenBack(reason) if reason.is_empty() => (NO_REASON, attempt.ended_ms),
            AttemptEnd::GivenBack(reason) => (reason.as_str(), attempt.ended_ms),
        });
        let Some(dead) = attributes.and_then(|it| it.dead.as_ref()) else {
            return last.or_else(|| queue.retrying.contains(&id).then_some((NO_REASON, 0)));
        };
        let reason = match dead.reason {
            _ if !dead.note.is_empty() => &dead.note,
            DeadReason::MaxDeliveries | DeadReason::Rejected => last.map_or(NO_REASON, |last| last.0),
            DeadReason::Expired => "its time to live has ended",
            DeadReason::TooOld => "it has reached the queue's limit of age",
        };
        Some((reason, dead.since_ms))
    }
}
