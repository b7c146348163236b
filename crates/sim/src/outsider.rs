//! Another program that writes to Redis directly, and the keys that it shares with the clients.
//!
//! Such writes are not linearizable with those of clients, so these keys have weaker checks: a version never stands for
//! two values, and in the audit every node reads what Redis has. Each key is used for a moment and then left alone, so
//! that no later write hides a stale copy. Clients write these keys through, because an owner would keep its value from
//! Redis.

use std::collections::BTreeMap;

use bytes::Bytes;
use trine_core::ids::GroupId;
use trine_protocol::cache::{Delete, Get, Put, Version};
use trine_protocol::{Request, Response};

use super::checker::{Check, Operation, Verdict};
use super::cluster::Cluster;
use super::hazards::OUTSIDE_WRITE;
use super::workload::{PlannedRequest, name};

/// The group of the shared keys.
pub(crate) const GROUP: GroupId = GroupId(0);
/// The first letter of their names.
pub(crate) const KIND: char = 'o';
/// So long after healing, every late call has reached Redis. No calm leader has handed over yet, which would drop stale
/// copies.
const SETTLED_US: u64 = 18_000_000;

#[derive(Debug, Default)]
pub(crate) struct Outsider {
    values: u64,
    /// The value of each version of a key that a client has read.
    seen: BTreeMap<(String, Version), Option<Bytes>>,
}

impl Outsider {
    fn value(&mut self) -> Bytes {
        self.values += 1;
        format!("shared{}", self.values).into()
    }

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

impl Cluster {
    /// Now and then, a client's request for the key that is shared at the moment, or for the rate limiter.
    pub(crate) fn next_shared_request(&mut self) -> Option<PlannedRequest> {
        self.maybe_change_room();
        let keys = self.swarm.hazards.outside_keys;
        if keys == 0 || !self.hazard_random.chance(400) {
            return self.next_window_request();
        }
        let key = name(KIND, GROUP, keys * self.now_us() / self.options.faulty_us);
        self.maybe_write_outside(&key);
        let request = match self.hazard_random.below(10) {
            0 => Delete { key, through: true, ..Delete::default() }.into(),
            1..4 => {
                let ttl_ms = *self.hazard_random.pick(&[0, 0, 300, 3_600_000]);
                Put { key, value: self.outsider.value(), ttl_ms, through: true, ..Put::default() }.into()
            }
            _ => Get { key }.into(),
        };
        Some(PlannedRequest { group: GROUP, request, session: None })
    }

    /// The other program may set or delete this key now, if it is a shared one.
    pub(crate) fn maybe_write_outside(&mut self, key: &str) {
        if key.starts_with(KIND) && self.strikes(OUTSIDE_WRITE, 200) {
            let value = self.hazard_random.chance(800).then(|| self.outsider.value());
            self.note(|| format!("redis {GROUP} {key} is {value:?}, from outside"));
            self.redis.set_from_outside(GROUP, key, value);
            self.report_write(GROUP, key);
        }
    }

    /// Whether this is a read of a shared key that did not return what Redis has. Fails if it is too late for that.
    pub(crate) fn differs_from_redis(&self, operation: &Operation, verdict: &Verdict) -> Result<bool, String> {
        let (Request::Get(Get { key }), Verdict::Answered(Response::Get(got))) = (&operation.request, verdict) else {
            return Ok(false);
        };
        let in_redis = self.redis.value(GROUP, key);
        let differs = key.starts_with(KIND) && got.value.as_ref() != in_redis;
        if differs && operation.sent_us > self.options.faulty_us + SETTLED_US {
            return Err(format!("key {key} is still read as {:?}, but Redis has {in_redis:?}", got.value));
        }
        Ok(differs)
    }
}
