//! Turns a job that leaves its queue into a message for its target, with the headers that tell its past.
//! `moved_copy` reads them there.

use trine_protocol::queue::{
    Attributes, BatchJob, BatchMessage, EARLIER_MAX, EnqueueOptions, Header, JobPlace, MovingMessage, PeekedMessage,
    ShowQueue, Unique,
};

use super::CopyKind;

/// The same job for another queue, and the headers to add to it. Its steps are left to the caller.
///
/// A dead letter does not hold its unique key, and takes it again with a task.
pub(crate) fn for_target(
    queue: &str,
    kind: CopyKind,
    moving: MovingMessage,
    wall_ms: u64,
) -> (BatchMessage, Vec<Header>) {
    let MovingMessage { message, max_deliveries, back_off, keep_ms, unique, steps: _ } = moving;
    let earlier = earlier_ids(queue, &message, !unique.is_empty());
    let mut unique = unique_key(&unique, &message.attributes.headers).map(str::to_owned);
    let mut past = Vec::new();
    let mut add = |name: &str, value: Option<String>| past.extend(value.map(|value| Header::new(name, value)));
    if kind == CopyKind::DeadLetter {
        add(Header::DIED_IN, Some(queue.to_owned()));
        add(Header::UNIQUE, unique.take());
    }
    add(Header::EARLIER, earlier);
    if kind == CopyKind::DeadLetter {
        for (name, value) in death(queue, &message, wall_ms) {
            add(name, value);
        }
    }

    let Attributes { priority, key, tenant, mut headers } = message.attributes;
    headers.retain(|header| !header.tells_past());
    let options = EnqueueOptions { priority, key, tenant, max_deliveries, back_off, ..Default::default() };
    let options = (options != EnqueueOptions::default()).then(|| Box::new(options));
    let unique = unique.map(|key| Unique { key, ..Unique::default() });
    let job = (unique.is_some() || keep_ms > 0).then(|| Box::new(BatchJob { unique, keep_ms, ..Default::default() }));
    (BatchMessage { body: message.body, headers, options, job }, past)
}

/// A job's `own` unique key, or if that is empty, the one that it had before it became a dead letter.
pub(crate) fn unique_key<'a>(own: &'a str, headers: &'a [Header]) -> Option<&'a str> {
    if own.is_empty() { Header::find(headers, Header::UNIQUE) } else { Some(own) }
}

/// The ids under which a message may have progress or a sender who asks for it. A stay in a queue in which it was
/// neither delivered, nor has died, nor held a unique key adds none.
fn earlier_ids(queue: &str, message: &PeekedMessage, is_unique: bool) -> Option<String> {
    let counts = (message.token > 0 || message.dead.is_some() || is_unique) && !queue.contains('\n');
    let here = counts.then(|| JobPlace { queue: queue.to_owned(), id: message.id });
    let ids = here.into_iter().chain(JobPlace::earlier(&message.attributes.headers)).take(EARLIER_MAX);
    let lines = Vec::from_iter(ids.map(|JobPlace { queue, id }| format!("{id}@{queue}")));
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// The headers that tell how a dead letter has fared.
fn death(queue: &str, message: &PeekedMessage, wall_ms: u64) -> [(&'static str, Option<String>); 6] {
    let PeekedMessage { id, age_ms, deliveries, attributes, dead, first_delivery_ms, .. } = message;
    let old = |name| Header::find(&attributes.headers, name).map(str::to_owned);
    let count = |name| old(name).and_then(|count| count.parse::<u32>().ok());
    let earlier = count(Header::DELIVERIES).unwrap_or(0);
    // The first death writes no count.
    let deaths = old(Header::DIED_IN).map(|_| count(Header::DEATHS).unwrap_or(1));
    let first_delivery_ms = first_delivery_ms.map(|ms| ms.to_string());
    let died_of = dead.clone().map(|dead| if dead.note.is_empty() { format!("{:?}", dead.reason) } else { dead.note });
    [
        (Header::DEATHS, deaths.map(|deaths| deaths.saturating_add(1).to_string())),
        (Header::FIRST_ID, old(Header::FIRST_ID).or_else(|| Some(format!("{id}@{queue}")))),
        (Header::SENT_MS, old(Header::SENT_MS).or_else(|| Some(wall_ms.saturating_sub(*age_ms).to_string()))),
        (Header::DELIVERIES, Some(earlier.saturating_add(*deliveries).to_string())),
        (Header::FIRST_DELIVERY_MS, old(Header::FIRST_DELIVERY_MS).or(first_delivery_ms)),
        (Header::DIED_OF, died_of),
    ]
}

/// The queue from which a message has come here. One that is on its way back along a chain has only its earlier ids.
pub(crate) fn died_in(headers: &[Header], here: &str) -> Option<String> {
    let earlier = || {
        let previous_queues = JobPlace::earlier(headers).map(|previous| previous.queue);
        previous_queues.skip_while(|queue| queue != here).find(|queue| queue != here)
    };
    let show = ShowQueue { queue: Header::find(headers, Header::DIED_IN).map(str::to_owned).or_else(earlier)? };
    show.check().is_ok().then_some(show.queue)
}
