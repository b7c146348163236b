//! The children of a job: its maps, the tree below it, and what a cancel would stop.

use bytes::Bytes;
use trine_protocol::Error;
use trine_protocol::limits::{BATCH_MAX, JOIN_MEMBERS_MAX};
use trine_protocol::operations::{self, Descendants, Each, Family};
use trine_protocol::placement::partition_name;
use trine_protocol::queue::{Child, FinishItems, JobPlace, JobsMapped, MapJobs, QueueReceipt, Submit};
use trine_protocol::small_code::CollectByInsert;

use super::common::{DELIVERY, ID, QUEUE, RECEIPT, read_receipt};
use super::deliveries::ACKED_BATCH;
use super::form::{DATA, FLAG, NUMBER, TEXT, range};
use super::job_history::QUEUE_OR_PARTITION;
use super::jobs::{IN_PARTITION, JOIN, STATE};
use super::node::Caller;
use super::send::{CHILD, KEEP_MS, batch_messages};
use super::steps::{HAS_PRIORITY, NAME, STEP, json_text};

requests! {
    ITEM = MappedMessage(job: Submit) { ..CHILD; keep_ms?: KEEP_MS };
    FINISHED = FinishedItem(receipt: String, result: Bytes) {
        *receipt: RECEIPT;
        *result: DATA, "Its JSON.";
    };
    OF_PARENT = ParentRequest(job: JobPlace) {
        queue: QUEUE;
        id: NUMBER, "The id of a job, or of a map that is listed as a child.";
        partition?: IN_PARTITION => job.queue = partition_name(&job.queue, partition);
    };
}

answers! {
    LISTED = ChildJob(child: Child) {
        queue: QUEUE_OR_PARTITION;
        id: ID;
        step?: TEXT, "The parent's step that has sent it.";
        place?: NUMBER, "The position of a member or an item.";
        state: STATE, "A map is `running` until all its jobs have ended." => child.state.name();
        task?: TEXT, "Its task, while it is in its queue.";
        age_ms?: NUMBER, "For how long it has been in its queue.";
        children?: JOIN, "Present if it has children." => (child.children.members > 0).then_some(child.children);
        map?: FLAG, "Present if it is no job but a map, whose jobs are its children." => child.is_map;
        detached?: FLAG, "Present if it goes on when its parent is cancelled." => child.is_detached;
        unseen?: FLAG, "Present if its queue has not told its state, so that only its parent's step has."
            => child.is_elsewhere;
    };
}

routes! {
    /// Takes a step that runs a job for each item. Repeat it with the items from `next`, and then snooze for `left_ms`.
    changes "/v1/queue/map" {
        example: r#"{"queue": "jobs", "receipt": "a-c", "name": "all", "to": "pages", "items": 1, "messages": [{"body": {"json": 7}}]}"#,
        request: MapRequest(map: MapJobs, delivery: QueueReceipt, jobs: Vec<Submit>) {
            ..DELIVERY => *delivery;
            name: NAME, "The step's name. Its kind is `call`.";
            to: QUEUE, "The queue of the jobs.";
            items: range(1, JOIN_MEMBERS_MAX), "The number of all items.";
            from?: range(0, JOIN_MEMBERS_MAX - 1), "The position of the first of `messages`; by default 0.";
            messages: ITEM.list_of(1, BATCH_MAX as usize), "The jobs of the next items." => *jobs = messages;
            at_once?: range(1, u32::MAX), "The most jobs that are unfinished at once. The others wait for their turn.";
            has_priority?: HAS_PRIORITY;
        },
        answer: Mapped(mapped: JobsMapped) {
            step: STEP, "It waits, or has failed. `/v1/queue/resume-steps` has its result in a later delivery.";
            next?: NUMBER, "Present while items are missing: the `from` of the next request.";
        },
        execute: |caller| send_items(caller, map, delivery, jobs).await?,
    }

    /// Acknowledges jobs that have the header `trine-item`, and gives their results to their maps.
    changes "/v1/queue/finish-items" {
        example: r#"{"queue": "pages", "items": [{"receipt": "a-c", "result": {"json": 49}}]}"#,
        request: FinishItemsRequest(queue: String, items: Vec<(String, Bytes)>) {
            *queue: QUEUE;
            *items: FINISHED.list_of(1, BATCH_MAX as usize), "With at most 1 MiB of results in all.";
        },
        answer: ACKED_BATCH,
        execute: |caller| finish_items(caller, &queue, items).await?,
    }

    /// Lists the children of a job that is in its queue: the failed ones first, then those that are unfinished longest.
    reads "/v1/queue/children" {
        example: r#"{"queue": "jobs", "id": 1}"#,
        request: OF_PARENT(job),
        answer: Family(family: Family) {
            parent: LISTED, "The job itself, which counts all its children.";
            children: LISTED.list(), "The first 100.";
        },
        execute: |caller| operations::children(caller.node, &job).await?,
    }

    /// Counts the jobs that a cancel of this one would stop too.
    reads "/v1/queue/descendants" {
        example: r#"{"queue": "jobs", "id": 1}"#,
        request: OF_PARENT(job),
        answer: Descendants(descendants: Descendants) {
            count: NUMBER, "Its unfinished and dead descendants, except detached ones.";
            at_least?: FLAG, "Present if there may be more." => descendants.is_at_least;
        },
        execute: |caller| operations::descendants(caller.node, &job).await?,
    }

    /// Follows a waiting job down to the descendant that holds it up.
    reads "/v1/queue/holdup" {
        example: r#"{"queue": "jobs", "id": 1}"#,
        request: OF_PARENT(job),
        answer: Holdup(way: Vec<Child>) { *way: LISTED.list(), "From its child on. Empty if it waits for none." },
        execute: |caller| operations::holdup(caller.node, &job).await?,
    }
}

async fn send_items(
    caller: Caller<'_>,
    mut map: MapJobs,
    of: QueueReceipt,
    jobs: Vec<Submit>,
) -> Result<JobsMapped, Error> {
    (map.queue, map.receipt) = (of.queue, of.receipt);
    map.messages = batch_messages(caller, jobs)?;
    caller.ask(map).await
}

async fn finish_items(caller: Caller<'_>, queue: &str, items: Vec<(String, Bytes)>) -> Result<Each<u64>, Error> {
    let mut by_partition = std::collections::BTreeMap::<String, Vec<_>>::new();
    for (position, (text, result)) in items.into_iter().enumerate() {
        let mut partition = queue.to_owned();
        let receipt = read_receipt(text, &mut partition);
        by_partition.entry(partition).or_default().push((position, receipt, json_text(result)?));
    }
    let mut all = Vec::new();
    for (partition, items) in by_partition {
        let places = Vec::from_iter(items.iter().map(|(position, receipt, _)| (*position, receipt.id)));
        let finish = FinishItems::new(partition, items.into_iter().map(|(_, receipt, result)| (receipt, result)));
        let results = caller.ask(finish).await?.results(places.len());
        all.extend(places.into_iter().zip(results).map(|((position, id), result)| (position, result.map(|()| id))));
    }
    let in_order: std::collections::BTreeMap<_, _> = all.into_iter().collect_by_insert();
    Ok(in_order.into_values().collect())
}
