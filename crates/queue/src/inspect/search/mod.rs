//! One step of a search: scans the next messages of a queue, and says which of their bodies it needs.
//!
//! Bodies and headers are on disk. So [`search`] applies the criteria that memory can answer, and [`Scan::finish`] the
//! others, once the caller has read the rest. `monitor::changes` tells which messages are unchanged since a moment.
//!
//! # Invariants
//! - One step scans a bounded number of messages and reads a bounded number of bytes. Its cursor says where to go on.

mod candidates;
mod text;

use std::collections::BTreeMap;

use trine_primitives::ids::Index;
use trine_protocol::Error;
use trine_protocol::ErrorCode::VersionMismatch;
use trine_protocol::cause::{cause_of, has_cause};
use trine_protocol::limits::{BATCH_MAX, SEARCH_LOOKS_MAX};
use trine_protocol::queue::{
    CauseGroup, FoundMessage, Header, MessageFailure, MessageFilter, MessageState, MessagesFound, Moment,
    PeekedMessage, Pick, SearchMessages, SearchPlace, StepFilter, StepWait, Wanted,
};
use trine_protocol::small_code::SharedSort;
use trine_task_formats::task_of;

use crate::lifecycle::Engine;
use crate::store::peek::Failure;
use crate::store::queues::Queue;
use crate::time::Instants;

/// Bytes of the bodies that one step reads, beyond its first. The replica searches them between two entries.
const READ_BYTES_MAX: usize = 128 * 1024;

/// A step whose bodies are not read yet.
#[derive(Clone, Debug)]
pub struct Scan {
    request: SearchMessages,
    /// By how much the wall clock is ahead of elapsed time.
    wall_offset_ms: i64,
    now: Instants,
    found: MessagesFound,
    causes: BTreeMap<String, CauseGroup>,
    /// The messages whose bodies are needed, each with the number of messages that were examined up to it.
    unread: Vec<(FoundMessage, u64)>,
}

pub(crate) fn search(
    engine: &Engine,
    now: Instants,
    wall_offset_ms: i64,
    request: &SearchMessages,
) -> Result<Scan, Error> {
    request.check()?;
    let SearchMessages { filter, wants, after, as_of, .. } = request;
    let found = MessagesFound { as_of: moment_of_search(engine, *as_of)?, ..MessagesFound::default() };
    let mut scan =
        Scan { request: request.clone(), wall_offset_ms, now, found, causes: BTreeMap::new(), unread: Vec::new() };
    let Some(slot) = engine.store.find_unpartitioned(&request.queue)? else { return Ok(scan) };
    let queue = &engine.store.queues[slot];
    scan.found.total = if filter.ids.is_empty() { queue.count(filter.state) } else { filter.ids.len() as u64 };

    // The queue knows how many messages each state has.
    let is_whole_state = after.is_none() && as_of.is_none() && *filter == MessageFilter::of(filter.state);
    if *wants == Wanted::Count && is_whole_state {
        scan.found.matched = scan.found.total;
        scan.found.examined = scan.found.total;
        return Ok(scan);
    }
    // If bodies decide, the unread messages may turn out not to match, so they do not fill a page of messages yet.
    let bodies_decide = !filter.text.is_empty() || !filter.task.is_empty() || !filter.cause.is_empty();
    let may_read_beyond_page = bodies_decide && *wants == Wanted::Messages;
    let mut bytes = 0;
    let mut last_scanned = *after;
    for (scanned, cursor) in candidates::candidates(engine, queue, request).enumerate() {
        let has_read_enough = scan.unread.len() == BATCH_MAX as usize || bytes >= READ_BYTES_MAX;
        let expected_matches = if may_read_beyond_page { 0 } else { scan.unread.len() };
        let has_found_enough = scan.is_full(expected_matches);
        if scanned == SEARCH_LOOKS_MAX || has_read_enough || has_found_enough {
            scan.found.next = last_scanned;
            break;
        }
        last_scanned = Some(cursor);
        if let Some(state) = queue.state_of(cursor.id)
            && queue.is_in(filter.state, state, cursor.id)
        {
            scan.found.examined += 1;
            bytes += scan.examine(engine, queue, cursor, state);
        }
    }
    Ok(scan)
}

/// The moment that a search refers to: the one that it names, or else now.
fn moment_of_search(engine: &Engine, as_of: Option<Moment>) -> Result<Moment, Error> {
    let changes = &engine.monitor.changes;
    let now = changes.now(engine.store.id_offset());
    let Some(as_of) = as_of else { return Ok(now) };
    if !changes.knows_since(as_of) {
        let why = "the group's leader has restarted since the messages were counted: count them again";
        return Err(Error::new(VersionMismatch, why));
    }
    if as_of.id > now.id || as_of.token > now.token {
        return Err(Error::new(VersionMismatch, "as_of is from a count of another queue or partition: count again"));
    }
    Ok(as_of)
}

/// Whether a value meets a criterion. An empty criterion accepts any.
fn meets(criterion: &str, value: &str) -> bool {
    criterion.is_empty() || criterion == value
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
            let found = self.with_facts_of_body(FoundMessage { message, ..found });
            if !self.matches_body(&found, &needle) {
                continue;
            }
            // The wire calls the cursor of a search its place.
            let cursor = found.place;
            let PeekedMessage { id, token, state, .. } = found.message;
            self.tally(Pick { id, token, state }, found.wait.as_ref(), || found.failure.clone());
            if self.request.wants == Wanted::Messages {
                self.add_message(found);
            }
            // The next step begins right behind this message, although this one has examined more.
            if self.is_full(0) && examined < self.found.examined {
                self.found.next = Some(cursor);
                self.found.examined = examined;
                break;
            }
        }
        self.found.picks.shared_sort_by_key(|pick| pick.id);
        MessagesFound { causes: self.causes.into_values().collect(), ..self.found }
    }

    /// Counts a message that matches, or notes that its body has to tell. Returns the bytes to read.
    fn examine(&mut self, engine: &Engine, queue: &Queue, cursor: SearchPlace, state: MessageState) -> usize {
        let Engine { store, monitor, .. } = engine;
        let SearchMessages { filter, wants, as_of, .. } = &self.request;
        let id = cursor.id;
        if self.is_in_history(engine, id) {
            return 0;
        }
        let token = queue.deliveries.get(id).map_or(0, |delivery| delivery.token);
        // Tokens grow with the log, so that of a message's last delivery or other change tells when that was.
        let last_change = token.max(monitor.changes.token_of(id));
        let is_unchanged_since = |moment: Moment| id < moment.id && last_change <= moment.token;
        let unique = engine.jobs.moves.shown_unique_key(store, id);
        let task = monitor.histories.task(id);
        let retrying = queue.is_retrying(id);
        let failure = store.last_failure(queue, id);
        // Any other message may be a dead letter from another queue, whose cause is in a header.
        let knows_cause = retrying || state == MessageState::Dead || self.is_about_waits();
        let wait = self.wait_of(engine, id);
        let has_wanted_cause = self.has_wanted_cause(wait.as_ref(), failure.map(|failure| failure.reason));
        let has_wanted_steps = match filter.steps {
            None => true,
            Some(StepFilter::Waiting) => wait.is_some(),
            Some(_) => engine.jobs.steps.is_half_done(id),
        };

        let may_match = as_of.is_none_or(is_unchanged_since)
            && has_wanted_steps
            && meets(&filter.unique, unique)
            && meets(&filter.key, store.key_of(id).unwrap_or_default())
            && meets(&filter.tenant, store.tenant_of(id))
            && task.is_none_or(|task| meets(&filter.task, task))
            && (!knows_cause || has_wanted_cause);
        if !may_match {
            return 0;
        }
        let needs_cause = *wants == Wanted::Causes || !filter.cause.is_empty();
        let needs_body = *wants == Wanted::Messages
            || !filter.text.is_empty()
            || (!filter.task.is_empty() && task.is_none())
            || (needs_cause && !knows_cause);
        let needs_failure = needs_body || *wants == Wanted::Causes;
        let failure = if needs_failure { failure.map(|failure| self.to_wire(failure)) } else { None };
        if !needs_body {
            self.tally(Pick { id, token, state }, wait.as_ref(), || failure);
            return 0;
        }
        let message = store.peeked_message(self.now, queue, id, state);
        let found = FoundMessage {
            message,
            place: cursor,
            retrying,
            unique: unique.to_owned(),
            task: String::new(),
            failure,
            wait,
        };
        self.unread.push((found, self.found.examined));
        store.answer_bytes(id)
    }

    /// Whether the client has searched this job in the history already.
    fn is_in_history(&self, engine: &Engine, id: Index) -> bool {
        let Some(since_ms) = self.request.recorded_since_ms else { return false };
        let age_ms = self.now.log_ms.saturating_sub(engine.store.messages[id].enqueued_ms);
        engine.recorder.searchable.contains(id) && self.wall_ms(self.now.elapsed_ms).saturating_sub(age_ms) > since_ms
    }

    /// Whether the cause of a message is what it waits for, and not its failure.
    fn is_about_waits(&self) -> bool {
        self.request.filter.steps == Some(StepFilter::Waiting)
    }

    fn has_wanted_cause(&self, wait: Option<&StepWait>, failure: Option<&str>) -> bool {
        match self.request.filter.cause.as_str() {
            "" => true,
            cause if self.is_about_waits() => wait.is_some_and(|wait| wait.cause == cause),
            cause => failure.is_some_and(|reason| has_cause(reason, cause)),
        }
    }

    fn wait_of(&self, engine: &Engine, id: Index) -> Option<StepWait> {
        let wait = engine.jobs.steps.wait_of(&engine.store, id)?;
        let waited_ms = self.now.log_ms.saturating_sub(wait.since_ms);
        let since_ms = self.wall_ms(self.now.elapsed_ms).saturating_sub(waited_ms);
        Some(StepWait { what: wait.what, cause: wait.cause, since_ms })
    }

    /// Adds the task that the body names, and the failure that a dead letter has brought along in a header.
    fn with_facts_of_body(&self, mut found: FoundMessage) -> FoundMessage {
        let message = &found.message;
        let has_own_failure = message.dead.is_some() || found.retrying;
        if !has_own_failure && let Some(reason) = Header::find(&message.attributes.headers, Header::DIED_OF) {
            let arrived_ms = self.now.elapsed_ms.saturating_sub(message.age_ms);
            found.failure = Some(self.to_wire(Failure { reason, elapsed_ms: arrived_ms }));
        }
        found.task = task_of(&message.body).unwrap_or_default().name;
        found
    }

    /// Applies the criteria that need the body or the headers. `needle` is the filter's text in lower case.
    fn matches_body(&self, found: &FoundMessage, needle: &str) -> bool {
        let failure = found.failure.as_ref().map(|failure| failure.reason.as_str());
        meets(&self.request.filter.task, &found.task)
            && self.has_wanted_cause(found.wait.as_ref(), failure)
            && (needle.is_empty() || text::has_text(found, needle))
    }

    /// Adds a message to the answer, with wall-clock times instead of elapsed times.
    fn add_message(&mut self, mut found: FoundMessage) {
        if let Some(dead) = &mut found.message.dead {
            dead.since_ms = self.wall_ms(dead.since_ms);
        }
        for attempt in &mut found.message.history {
            attempt.ended_ms = self.wall_ms(attempt.ended_ms);
        }
        self.found.messages.push(found);
    }

    fn wall_ms(&self, elapsed_ms: u64) -> u64 {
        elapsed_ms.saturating_add_signed(self.wall_offset_ms)
    }

    fn to_wire(&self, Failure { reason, elapsed_ms }: Failure<'_>) -> MessageFailure {
        let at_ms = if elapsed_ms == 0 { 0 } else { self.wall_ms(elapsed_ms) };
        MessageFailure { reason: reason.to_owned(), at_ms }
    }

    /// Counts a message that matches.
    fn tally(&mut self, pick: Pick, wait: Option<&StepWait>, failure: impl FnOnce() -> Option<MessageFailure>) {
        self.found.matched += 1;
        match self.request.wants {
            Wanted::Picks => self.found.picks.push(pick),
            Wanted::Causes => {
                let (cause, example) = match (wait.filter(|_| self.is_about_waits()), failure()) {
                    (Some(wait), _) => {
                        (wait.cause.clone(), MessageFailure { reason: wait.what.clone(), at_ms: wait.since_ms })
                    }
                    (None, Some(failure)) => (cause_of(&failure.reason), failure),
                    (None, None) => return,
                };
                let group = self.causes.entry(cause.clone()).or_default();
                group.absorb(CauseGroup { cause, count: 1, first_ms: example.at_ms, example, id: pick.id });
            }
            Wanted::Messages | Wanted::Count => {}
        }
    }

    /// Whether the answer would reach its maximum of messages or picks with `more` further ones.
    fn is_full(&self, more: usize) -> bool {
        let count_max = if self.request.count_max == 0 { BATCH_MAX } else { self.request.count_max };
        matches!(self.request.wants, Wanted::Messages | Wanted::Picks)
            && self.found.messages.len() + self.found.picks.len() + more >= count_max as usize
    }
}
