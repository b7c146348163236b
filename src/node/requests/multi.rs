//! Reads of several keys, each like a request of its own.

use std::time::Duration;
use std::vec::IntoIter;

use trine_gateway::CallOptions;
use trine_protocol::cache::{Get, MultiGet, MultiGot};
use trine_protocol::limits::MULTI_BYTES_MAX;
use trine_protocol::operations::answer;
use trine_protocol::{Error, ErrorCode, Response};
use trine_runtime::clock;

use super::{Router, Submitted};

/// Misses of a multi-get before the size of any value is known. More misses take a second round trip.
const FIRST_MISSES_MAX: usize = 16;

/// A multi-get under way.
pub(super) struct Reads {
    first: Vec<Submitted>,
    /// The keys that are not submitted yet.
    keys: IntoIter<String>,
}

impl Router {
    /// Submits the first reads, or none if the request is out of range.
    pub(super) fn submit_reads(&self, get: MultiGet, options: &CallOptions) -> Result<Box<Reads>, Error> {
        get.check()?;
        let mut keys = get.keys.into_iter();
        Ok(Box::new(Reads { first: self.submit_round(&mut keys, FIRST_MISSES_MAX, options), keys }))
    }

    /// Submits reads until so many are no hits.
    fn submit_round(&self, keys: &mut IntoIter<String>, mut misses: usize, options: &CallOptions) -> Vec<Submitted> {
        let mut round = Vec::with_capacity(keys.len());
        while misses > 0
            && let Some(key) = keys.next()
        {
            let read = self.submit(Get { key }.into(), options);
            misses -= usize::from(matches!(read, Submitted::Waiting(_)));
            round.push(read);
        }
        round
    }

    /// Reads in rounds, each with as many misses as the answer has room for if no value is larger than the earlier ones.
    /// All at once, large values would be fetched only to be refused.
    pub(super) async fn join_reads(&self, reads: Reads, options: &CallOptions) -> Result<Response, Error> {
        let began_us = clock::mono_us();
        let Reads { first: mut round, mut keys } = reads;
        let count = round.len() + keys.len();
        let (mut results, mut bytes, mut largest) = (Vec::with_capacity(count), 0, 1);
        while !round.is_empty() {
            for read in round {
                let got = self.answer(read, time_left(options.deadline, began_us)).await.and_then(answer::<Get>);
                let length = got.as_ref().ok().and_then(|got| got.value.as_ref()).map_or(0, bytes::Bytes::len);
                (bytes, largest) = (bytes + length, largest.max(length));
                if bytes > MULTI_BYTES_MAX {
                    let message = format!("the values up to this one have more than {MULTI_BYTES_MAX} bytes in all");
                    results.resize(count, Err(Error::new(ErrorCode::TooLarge, message)));
                    return Ok(Response::MultiGet(MultiGot { results }));
                }
                results.push(got);
            }
            let later = rest_of(options, began_us);
            round = self.submit_round(&mut keys, (MULTI_BYTES_MAX - bytes) / largest + 1, &later);
        }
        Ok(Response::MultiGet(MultiGot { results }))
    }
}

/// The options for a later step of a request, which has only the time that is left.
pub(super) fn rest_of(options: &CallOptions, began_us: u64) -> CallOptions {
    CallOptions { deadline: time_left(options.deadline, began_us), ..options.clone() }
}

/// The time left of a deadline.
pub(super) fn time_left(deadline: Duration, began_us: u64) -> Duration {
    deadline.saturating_sub(Duration::from_micros(clock::mono_us().saturating_sub(began_us)))
}
