//! Follows the stream of a job.

use std::collections::VecDeque;
use std::fmt;
use std::marker::PhantomData;

use serde::de::DeserializeOwned;
use tokio::time::sleep;
use trine_protocol::client::Client;
use trine_protocol::operations::EventReader;
use trine_protocol::queue::{EventsRead, JobEvent, JobState};

use crate::error::{Error, from_json};
use crate::retry::{is_refusal, pause_after};
use crate::task::{JobRef, Task};

/// One item of a job's stream.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event<T> {
    /// To resume after this item, pass its offset to [`Task::events`].
    pub offset: u64,
    /// The part of the job that has emitted it: the name of a step, `after NAME` for the code that follows a step, or
    /// empty for the code before any step. Empty for `Missed` and `End`.
    pub step: String,
    /// What has happened.
    pub kind: EventKind<T>,
}

/// What an [`Event`] tells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventKind<T> {
    /// The handler has emitted this value.
    Value(T),
    /// That part of the job runs again, so drop the earlier events with the same `step`.
    Restart,
    /// Events were dropped or erased before this reader got them. The offset is that of the last one.
    Missed {
        /// How many.
        count: u64,
    },
    /// The job is dead or has left its queue. This is the last item, and has the offset of the last event.
    End {
        /// Such as `Done` or `Dead`. It is `Gone` if the cluster knows neither the job nor its stream.
        state: JobState,
        /// How the job has ended, for people to read.
        summary: String,
    },
}

/// A reader of one job's stream, whose values have the type `T`. [`Task::events`] makes one.
#[must_use = "a reader does nothing until its next item is awaited"]
pub struct Events<T> {
    client: Client,
    pages: EventReader,
    /// The rest of the last page, with the values as JSON.
    unread: VecDeque<Event<String>>,
    value_type: PhantomData<fn() -> T>,
}

impl<Args, Output> Task<Args, Output> {
    /// Follows what the job's handler [emits](crate::Job::emit), from after this offset; 0 for all events. The job need
    /// not have begun. Its stream stays for the task's [`keep`](Task::keep) after its end, and at least ten minutes.
    pub fn events<T: DeserializeOwned>(&self, client: &Client, job: impl AsRef<JobRef>, after: u64) -> Events<T> {
        let JobRef { queue, id } = job.as_ref();
        let pages = EventReader::new(queue, *id, after);
        Events { client: client.clone(), pages, unread: VecDeque::new(), value_type: PhantomData }
    }
}

impl<T: DeserializeOwned> Events<T> {
    /// Waits for the next item, through any outage. Returns None after [`EventKind::End`].
    ///
    /// No item is lost if this future is dropped, so it may be a branch of `tokio::select!`, or have a timeout.
    ///
    /// # Errors
    /// A refusal, such as `InvalidArgument` for an offset beyond the stream's end. [`Error::Json`] if a value does not
    /// fit `T`; the next call goes on after that event.
    pub async fn next(&mut self) -> Result<Option<Event<T>>, Error> {
        loop {
            if let Some(event) = self.unread.pop_front() {
                return event.decode().map(Some);
            }
            match self.pages.next_page(&self.client).await {
                Ok(Some(page)) => self.unread = items_of(page),
                Ok(None) => return Ok(None),
                Err(error) if is_refusal(&error) => return Err(error.into()),
                Err(error) => sleep(pause_after(&error)).await,
            }
        }
    }
}

impl<T> fmt::Debug for Events<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Events").finish_non_exhaustive()
    }
}

impl Event<String> {
    fn decode<T: DeserializeOwned>(self) -> Result<Event<T>, Error> {
        let kind = match self.kind {
            EventKind::Value(json) => EventKind::Value(from_json("the event", json.as_bytes())?),
            EventKind::Restart => EventKind::Restart,
            EventKind::Missed { count } => EventKind::Missed { count },
            EventKind::End { state, summary } => EventKind::End { state, summary },
        };
        Ok(Event { offset: self.offset, step: self.step, kind })
    }
}

fn items_of(page: EventsRead) -> VecDeque<Event<String>> {
    let mut items = VecDeque::new();
    if page.missed > 0 {
        let offset = page.events.first().map_or(page.after, |first| first.offset - 1);
        items.push_back(Event { offset, step: String::new(), kind: EventKind::Missed { count: page.missed } });
    }
    for JobEvent { offset, step, value, restart } in page.events {
        let kind = if restart { EventKind::Restart } else { EventKind::Value(value) };
        items.push_back(Event { offset, step, kind });
    }
    if page.ended {
        let kind = EventKind::End { state: page.state, summary: page.summary };
        items.push_back(Event { offset: page.after, step: String::new(), kind });
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_events_have_the_offset_of_the_last_one() {
        let offsets_and_kinds = |page| Vec::from_iter(items_of(page).into_iter().map(|item| (item.offset, item.kind)));
        let mut page = EventsRead::default();
        (page.missed, page.after) = (4, 7);
        assert_eq!(offsets_and_kinds(page.clone()), [(7, EventKind::Missed { count: 4 })]);

        page.events.push(JobEvent { offset: 7, value: "1".into(), ..JobEvent::default() });
        assert_eq!(offsets_and_kinds(page), [(6, EventKind::Missed { count: 4 }), (7, EventKind::Value("1".into()))]);
    }
}
