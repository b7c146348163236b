//! Clients that follow the streams of jobs from queue to queue, and read their other values.

use trine_primitives::ids::GroupId;
use trine_primitives::random::Random;
use trine_protocol::queue::{JobPlace, ReadEvents, ReadJobValue};
use trine_protocol::{Request, Response};

use crate::checker::jobs::JobDataChecker;
use crate::checker::{Operation, Verdict};
use crate::workload::{Drawn, forget_oldest, sometimes};

/// A new reader takes one of so many jobs whose data has changed or moved last.
const RECENT_JOBS: usize = 12;
/// The audit reads all data of so many jobs.
const AUDITED_JOBS: usize = 8;

#[derive(Debug)]
pub(crate) struct Readers {
    group_of: fn(&str) -> u32,
    /// The next request of each reader that has none in flight.
    following: Vec<ReadEvents>,
    /// The reads that the audit has yet to get an answer for. None before the audit.
    audited: Option<Vec<Request>>,
}

impl Readers {
    pub(in crate::workload) fn new(group_of: fn(&str) -> u32) -> Self {
        Self { group_of, following: Vec::new(), audited: None }
    }

    /// Draws a client's next request. None while no job has data.
    pub(in crate::workload) fn next(&mut self, random: &mut Random, model: &JobDataChecker) -> Option<Drawn> {
        if !self.following.is_empty() && random.chance(500) {
            let mut read = self.following.remove(0);
            read.wait_ms = sometimes(random, 400, 20, 300) as u32;
            return Some(self.routed(read.into()));
        }
        let places = model.recent_places(RECENT_JOBS);
        if places.is_empty() {
            return None;
        }
        let (group, place) = random.pick(&places);
        Some((*group, random.pick(&reads_of(model, *group, place)).clone()))
    }

    /// The audit's next request. Each is repeated until it is answered, so a value that no node can read fails the run.
    pub(in crate::workload) fn finish(&mut self, model: &JobDataChecker) -> Option<Drawn> {
        let reads = self.audited.get_or_insert_with(|| {
            let places = model.recent_places(AUDITED_JOBS);
            places.iter().flat_map(|(group, place)| reads_of(model, *group, place)).collect()
        });
        let read = reads.pop()?;
        Some(self.routed(read))
    }

    /// Learns from the verdict of any operation.
    pub(crate) fn ended(&mut self, operation: &Operation, verdict: &Verdict) {
        match (&operation.request, verdict) {
            (Request::ReadEvents(read), Verdict::Answered(Response::ReadEvents(got))) => {
                let next_place = if got.ended { got.moved_to.clone() } else { Some(place_of(read)) };
                self.following.extend(next_place.map(|place| ReadEvents::new(place.queue, place.id, got.after)));
                forget_oldest(&mut self.following);
            }
            (
                read @ (Request::ReadEvents(_) | Request::ReadJobValue(_)),
                Verdict::Unknown | Verdict::NotExecuted(_),
            ) => {
                self.audited.iter_mut().for_each(|reads| reads.push(read.clone()));
            }
            _ => {}
        }
    }

    fn routed(&self, read: Request) -> Drawn {
        let queue = crate::workload::transfers::name_in(&read).expect("it is for a queue");
        (GroupId((self.group_of)(queue)), read)
    }
}

fn place_of(read: &ReadEvents) -> JobPlace {
    JobPlace { queue: read.queue.clone(), id: read.id }
}

/// The requests that read all data of a job.
fn reads_of(model: &JobDataChecker, group: GroupId, JobPlace { queue, id }: &JobPlace) -> Vec<Request> {
    let values = model.values_of(group, *id).map(|which| ReadJobValue::new(queue, *id, which).into());
    values.chain([ReadEvents::new(queue, *id, 0).into()]).collect()
}
