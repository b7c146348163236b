//! The ends of jobs that have yet to be published, from feature level 7. `transfers::endings` takes them to their topic.
//!
//! They wait in *outboxes*, one for each topic and each identity that has set it on a queue. So a topic that is full, or an
//! identity that has lost its permission, holds up no other. An ending is numbered like a published message, which lets
//! the topic's group drop one that comes twice.
//!
//! No end is ever refused. Instead, a queue takes no new jobs while its outbox is full.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::limits::ENDINGS_WAITING_MAX;
use trine_protocol::queue::{Header, JobEnd, JobState};
use trine_protocol::{Error, ErrorCode};

use super::event::{Effect, Effects, JobEvent, JobRef, Part};
use crate::request::NewMessage;
use crate::request::transfer::{Ending, Outbox, PublishNumber, Work};
use crate::store::Store;
use crate::store::side_table::{Records, Row, SideTable};

const RETRY_AFTER_MS: u32 = 500;

impl Row for Ending {
    const LETTER: u8 = b'q';
}

/// What the end of a job has to say, and only its send knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Subject {
    Task(String),
    /// It tells of an end itself, so its own is not published.
    Ending,
}

impl Row for Subject {
    const LETTER: u8 = b'x';
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Endings {
    waiting: SideTable<(Outbox, PublishNumber), Ending>,
    /// For the jobs that were sent while their queue published its ends.
    subjects: SideTable<Index, Subject>,
    counts: BTreeMap<Outbox, usize>,
    /// The tasks of older jobs, as far as this replica has learned them. No record has these, and no command reads them.
    learned_tasks: BTreeMap<(Outbox, PublishNumber), String>,
}

/// The outbox of a queue that publishes ends, and which ones.
fn outbox_of<'a>(store: &'a Store, queue: &str) -> Option<(Outbox, &'a [JobEnd])> {
    let stored = store.profiles.stored(queue)?;
    let events = stored.profile.events.as_ref().filter(|events| !events.to.is_empty())?;
    Some((Outbox { to: events.to.clone(), identity: stored.events_payer.clone().unwrap_or_default() }, &events.states))
}

impl Endings {
    /// Refuses a new job of a queue whose outbox is full.
    pub(crate) fn check_room(&self, store: &Store, queue: &str) -> Result<(), Error> {
        if self.waiting.len() < ENDINGS_WAITING_MAX {
            return Ok(());
        }
        let is_full = |outbox: &Outbox| self.counts.get(outbox).is_some_and(|count| *count >= ENDINGS_WAITING_MAX);
        let Some((outbox, _)) = outbox_of(store, queue).filter(|(outbox, _)| is_full(outbox)) else { return Ok(()) };
        let why = format!(
            "the ends of {ENDINGS_WAITING_MAX} jobs wait for '{}': make room there, or unset events_to of queue '{queue}'",
            outbox.to
        );
        Err(Error::new(ErrorCode::QueueFull, why).retry_after(RETRY_AFTER_MS))
    }

    /// Notes a new message of a group in which some queue publishes its ends.
    pub(crate) fn note_sent(&mut self, store: &Store, id: Index, message: &NewMessage<'_>, task: Option<&str>) {
        let is_ending = Header::find(message.headers, Header::ENDED).is_some();
        let subject = if is_ending { Some(Subject::Ending) } else { task.map(|task| Subject::Task(task.to_owned())) };
        if let Some(subject) = subject.filter(|_| outbox_of(store, message.queue).is_some()) {
            self.subjects.insert(id, subject);
        }
    }

    /// Adds the end of a job to its outbox if its queue publishes such ends. The job is still in its queue.
    pub(crate) fn add(
        &mut self,
        store: &Store,
        (id, state): (Index, JobState),
        reason: impl FnOnce() -> String,
        learned_task: Option<&str>,
    ) -> Effects {
        let queue = store.queue_of(id);
        let is_wanted = |(_, states): &(Outbox, &[JobEnd])| {
            states.iter().any(|end| end.state() == state) && !queue.passes_messages_on()
        };
        let Some((outbox, _)) = outbox_of(store, &queue.name).filter(is_wanted) else { return Effects::new() };
        let task = match self.subjects.get(&id) {
            Some(Subject::Ending) => return Effects::new(),
            Some(Subject::Task(task)) => task.clone(),
            None => String::new(),
        };
        // A job can die and be removed in one entry, so its id would not do.
        let first = PublishNumber { token: store.token, id: 0 };
        let of_entry = (outbox.clone(), first)..=(outbox.clone(), PublishNumber { id: Index::MAX, ..first });
        let last = self.waiting.range(of_entry).next_back().map_or(0, |((_, number), _)| number.id);
        let number = PublishNumber { id: last + 1, ..first };
        if let Some(learned) = learned_task.filter(|_| task.is_empty()) {
            self.learned_tasks.insert((outbox.clone(), number), learned.to_owned());
        }
        let ending = Ending {
            queue: queue.name.to_string(),
            id,
            state,
            task,
            tenant: store.tenant_of(id).to_owned(),
            attempts: queue.delivery_count(id),
            reason: reason(),
        };
        *self.counts.entry(outbox.clone()).or_default() += 1;
        self.waiting.insert((outbox.clone(), number), ending);
        vec![Effect::Wake(Work::Endings(outbox))]
    }

    fn of_outbox(&self, outbox: &Outbox, after: PublishNumber) -> impl Iterator<Item = (PublishNumber, &Ending)> {
        let following = self.waiting.range((outbox.clone(), after)..).take_while(move |((it, _), _)| it == outbox);
        following.map(|((_, number), ending)| (*number, ending)).skip_while(move |(number, _)| *number == after)
    }

    /// The endings of an outbox after a number.
    pub(crate) fn page(&self, outbox: &Outbox, after: PublishNumber) -> impl Iterator<Item = (PublishNumber, Ending)> {
        self.of_outbox(outbox, after).map(|(number, ending)| {
            let learned = self.learned_tasks.get(&(outbox.clone(), number)).filter(|_| ending.task.is_empty());
            (number, Ending { task: learned.unwrap_or(&ending.task).clone(), ..ending.clone() })
        })
    }

    /// Removes some of the endings that the topic has, up to a number.
    pub(crate) fn confirm(&mut self, outbox: &Outbox, through: PublishNumber, count_max: usize) {
        let numbers = self.of_outbox(outbox, PublishNumber::default()).map(|(number, _)| number);
        for number in Vec::from_iter(numbers.take_while(|number| *number <= through).take(count_max)) {
            self.waiting.remove(&(outbox.clone(), number));
            self.learned_tasks.remove(&(outbox.clone(), number));
            let count = self.counts.get_mut(outbox).expect("the outbox has had this ending");
            *count -= 1;
            if *count == 0 {
                self.counts.remove(outbox);
            }
        }
    }

    /// Removes the first endings of an outbox, as far as their queues no longer publish to it. Returns those queues.
    pub(crate) fn drop_unwanted(&mut self, store: &Store, outbox: &Outbox) -> BTreeMap<String, u64> {
        let is_unwanted = |ending: &Ending| outbox_of(store, &ending.queue).is_none_or(|(its, _)| its != *outbox);
        let (mut dropped, mut through) = (BTreeMap::new(), PublishNumber::default());
        let first = self.of_outbox(outbox, through).take(store.capacity.budget.scans_max);
        for (number, ending) in first.take_while(|(_, ending)| is_unwanted(ending)) {
            *dropped.entry(ending.queue.clone()).or_default() += 1;
            through = number;
        }
        self.confirm(outbox, through, usize::MAX);
        dropped
    }

    pub(crate) fn due_work(&self) -> impl Iterator<Item = Work> {
        self.counts.keys().cloned().map(Work::Endings)
    }

    fn count_waiting(&self) -> BTreeMap<Outbox, usize> {
        let mut counts = BTreeMap::new();
        for ((outbox, _), _) in self.waiting.iter() {
            *counts.entry(outbox.clone()).or_default() += 1;
        }
        counts
    }
}

impl Part for Endings {
    /// The lifecycle adds the endings itself, because only it knows their reasons.
    #[inline(always)]
    fn on_event(&mut self, _: &Store, job: JobRef, event: JobEvent) -> Effects {
        if matches!(event, JobEvent::Left { .. }) {
            self.subjects.remove(&job.id);
        }
        Effects::new()
    }

    fn has_rows(&self) -> bool {
        !self.waiting.is_empty() || !self.subjects.is_empty()
    }

    fn tables(&self) -> Vec<&dyn Records> {
        vec![&self.waiting, &self.subjects]
    }

    fn tables_mut(&mut self) -> Vec<&mut dyn Records> {
        vec![&mut self.waiting, &mut self.subjects]
    }

    fn rebuild(&mut self, _: &Store) {
        self.counts = self.count_waiting();
    }

    fn check_invariants(&self, store: &Store) {
        assert_eq!(self.counts, self.count_waiting(), "endings that wait");
        assert!(self.subjects.iter().all(|(id, _)| store.is_live(*id)), "the task of no message");
    }
}
