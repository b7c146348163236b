//! Executes a `MapJobs`. Like a call, each of its commands has the permissions of the client.
//!
//! The step is stored first, and gets a key. Under that key the jobs' group opens the map once, and takes one job for each
//! position. So any request may be repeated by any later delivery.

use trine_primitives::refusal::invalid;
use trine_protocol::operations::{self, ask};
use trine_protocol::placement::partition_name;
use trine_protocol::queue::{
    BatchMessage, BeginCall, CallBegun, EnqueueBatch, Header, JobPlace, JobsMapped, MapJobs, MapOpened, Member,
    OpenMap, QueueReceipt, StepAction, StepLine, StepState,
};
use trine_protocol::{Error, ErrorCode};

use super::calls::{Calls, FULL_MS, UNDER_KEY, waits_for_room};

/// The first pause of a map whose queue is full.
const FULL_MS_FIRST: u64 = 250;

impl Calls<'_> {
    /// Executes a request that has passed its `check`.
    pub(super) async fn map_jobs(&self, mut map: MapJobs) -> Result<JobsMapped, Error> {
        let begun = ask(self.node, BeginCall::of_map(&map)).await?;
        let of = QueueReceipt { queue: map.queue.clone(), receipt: map.receipt };
        let job = match &begun.step.job {
            Some(job) => job.clone(),
            None => {
                let wait = |left_ms| Ok(JobsMapped::new(StepLine { left_ms, ..begun.step.clone() }, None));
                let (job, opened) = match self.open(&map, &begun).await {
                    Err(error) if waits_for_room(&error, &map.queue, &map.to) => return wait(FULL_MS),
                    opened => opened?,
                };
                match self.send_items(&mut map, &begun, &job, opened.next).await {
                    Ok(next) if next >= map.items => job,
                    Ok(next) => return Ok(JobsMapped::new(begun.step, Some(next))),
                    Err(error) if waits_for_room(&error, &map.queue, &map.to) => {
                        let mut begin = BeginCall::of_map(&map);
                        begin.opened = Some(job);
                        ask(self.node, begin).await?;
                        // The pause doubles while the queue takes nothing.
                        return wait(opened.idle_ms.clamp(FULL_MS_FIRST, FULL_MS));
                    }
                    Err(error) => return Err(error),
                }
            }
        };
        let mut step = operations::step(self.node, &of, &map.name, StepAction::Call(job)).await?;
        // The result may have pages that this delivery has not read, so the next one gets it.
        if step.state == StepState::Done {
            step = StepLine { state: StepState::Waiting, value: String::new(), large: None, left_ms: 0, ..step };
        }
        Ok(JobsMapped::new(step, None))
    }

    /// Sends the jobs that the map lacks, which begin at `next`. Returns the first position that has no job afterwards.
    async fn send_items(
        &self,
        map: &mut MapJobs,
        begun: &CallBegun,
        place: &JobPlace,
        next: u32,
    ) -> Result<u32, Error> {
        let end = map.from + map.messages.len() as u32;
        if !(map.from..end).contains(&next) {
            return Ok(next);
        }

        let caller = format!("{}@{}", map.receipt.id, map.queue);
        let mut messages = map.messages.split_off((next - map.from) as usize);
        for (position, message) in (next..).zip(&mut messages) {
            message.headers.retain(|header| header.name != Header::CALLER && header.name != Header::ITEM);
            message.headers.push(Header::new(Header::CALLER, caller.as_str()));
            message.headers.push(Header::new(Header::ITEM, position.to_string()));
            begun.inherited.pass_to(&mut message.options, map.has_priority);
            message.job.get_or_insert_default().member =
                Some(Member { queue: place.queue.clone(), id: place.id, place: position });
        }
        let sent = ask(self.node, EnqueueBatch::new(&place.queue, messages)).await?;
        match sent.refused.into_iter().next() {
            Some(first) if first.place == 0 => Err(first.error),
            // The next request begins with the job that was refused, and so gets its error.
            Some(first) => Ok(next + first.place),
            None => Ok(end),
        }
    }

    /// Opens the map in its queue, or in the first partition of that.
    async fn open(&self, map: &MapJobs, begun: &CallBegun) -> Result<(JobPlace, MapOpened), Error> {
        let has_key = |message: &BatchMessage| message.options.as_ref().is_some_and(|options| !options.key.is_empty());
        if begun.blocks_key && map.messages.iter().any(has_key) {
            return Err(invalid(UNDER_KEY));
        }
        let mut open = OpenMap::new(&map.to, &begun.step.unique, map.items);
        open.at_once = map.at_once;
        open.is_detached = Header::find(&map.messages[0].headers, Header::DETACHED).is_some();
        let opened = match ask(self.node, open.clone()).await {
            Err(error) if error.code == ErrorCode::QueuePartitioned => {
                open.queue = partition_name(&map.to, 0);
                ask(self.node, open.clone()).await
            }
            opened => opened,
        }?;
        Ok((JobPlace { queue: open.queue, id: opened.id }, opened))
    }
}
