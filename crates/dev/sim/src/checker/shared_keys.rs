//! Checks the keys that another program writes in Redis.
//!
//! Such writes are not linearizable with those of clients, so these keys have weaker checks: a version never stands for
//! two values, and in the audit every node reads what Redis has.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_protocol::cache::{Get, Version};
use trine_protocol::{Request, Response};

use super::{Check, Operation, Verdict};
use crate::redis::Redis;
use crate::redis::outsider::{GROUP, KIND};
use crate::world::World;

/// So long after healing, every late call has reached Redis. No calm leader has handed over yet, which would drop stale
/// copies.
const SETTLED_US: u64 = 18_000_000;

#[derive(Debug, Default)]
pub(crate) struct SharedKeysChecker {
    /// The value of each version of a key that a client has read.
    seen: BTreeMap<(String, Version), Option<Bytes>>,
}

impl SharedKeysChecker {
    /// Checks that a version stands for one value. Otherwise a compare-and-swap overwrites what its caller never saw.
    pub(crate) fn ended(&mut self, operation: &Operation, verdict: &Verdict) -> Check {
        let (Request::Get(Get { key }), Verdict::Answered(Response::Get(got))) = (&operation.request, verdict) else {
            return Ok(());
        };
        if key.starts_with(KIND)
            && let Some(known) = self.seen.insert((key.clone(), got.version), got.value.clone())
            && known != got.value
        {
            return Err(format!("key {key}: {:?} is both {known:?} and {:?}", got.version, got.value));
        }
        Ok(())
    }
}

/// Whether this is a read of a shared key that did not return what Redis has. Fails if it is too late for that.
pub(crate) fn differs_from_redis(
    world: &World,
    redis: &Redis,
    operation: &Operation,
    verdict: &Verdict,
) -> Result<bool, String> {
    let (Request::Get(Get { key }), Verdict::Answered(Response::Get(got))) = (&operation.request, verdict) else {
        return Ok(false);
    };
    let in_redis = redis.value(GROUP, key);
    let differs = key.starts_with(KIND) && got.value.as_ref() != in_redis;
    if differs && operation.sent_us > world.options.faulty_us + SETTLED_US {
        return Err(format!("key {key} is still read as {:?}, but Redis has {in_redis:?}", got.value));
    }
    Ok(differs)
}
