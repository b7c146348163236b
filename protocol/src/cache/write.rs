//! The write of one key that can gain options.
//!
//! Rust programs build a [`Put`] by naming its fields, so it cannot get another one. [`WriteKey`] wraps it, and both
//! that request and its answer are `#[non_exhaustive]`.

use serde::{Deserialize, Serialize};

use super::{Add, Delete, Put, Version};
use crate::command::Command;
use crate::error::Error;
use crate::queue::{CacheWrite, QueueReceipt};
use crate::spec::specs;
use crate::validate::holds;

/// The feature level from which a put can keep the time to live.
const KEEP_TTL_LEVEL: u32 = 5;
const FILL_HAS_NO_OPTIONS: &str = "a put under a fill lease cannot have write_back or keep_ttl: send a plain put";

/// Writes one key, as [`Put`], [`Delete`] or [`Add`] does, with further options.
///
/// Errors: those of the write; `StaleReceipt` with `if_delivery`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WriteKey {
    /// The write. A put under a fill lease has no use for these options, and is refused.
    pub write: Box<CacheWrite>,
    /// Asks for write-back: the asked node becomes the owner of the key, and acknowledges its further write-backs as
    /// soon as they are on its own disk. Those are lost with that disk, and the key is unavailable while its owner is
    /// down. It has no effect on a write that is always a write-through, such as one with a time to live.
    #[serde(default)]
    pub write_back: bool,
    /// The new value ends when the old one would have: it keeps the time to live or the lock grant, and stays evictable
    /// if the old one was. Only for a [`Put`] without `ttl_ms`.
    #[serde(default)]
    pub keep_ttl: bool,
    /// The delivery that must still be acknowledgeable, as in [`crate::queue::Transact`].
    #[serde(default)]
    pub if_delivery: Option<QueueReceipt>,
    /// Adds only to a key that exists; otherwise `ConditionFailed`. Only for an [`Add`]. A node before 0.6.0
    /// would skip this field, so state level 7 in the header of such a request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub if_exists: bool,
    /// A put that writes through leaves its line in M. Only a node's own route `/cache/write` sets this, so it is not
    /// part of the wire format.
    #[doc(hidden)]
    #[serde(skip)]
    pub keeps_line: bool,
}

/// Answer to [`WriteKey`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyWritten {
    /// The version of this write.
    pub version: Version,
    /// The new number, if the write is an addition.
    pub sum: Option<i64>,
}

impl WriteKey {
    /// This write with no further option.
    pub fn new(write: CacheWrite) -> Self {
        Self {
            write: Box::new(write),
            write_back: false,
            keep_ttl: false,
            if_delivery: None,
            if_exists: false,
            keeps_line: false,
        }
    }

    /// A put with no further option.
    pub fn put(put: Put) -> Self {
        Self::new(CacheWrite::Put(put))
    }

    /// A deletion with no further option.
    pub fn delete(delete: Delete) -> Self {
        Self::new(CacheWrite::Delete(delete))
    }

    /// An addition with no further option.
    pub fn add(add: Add) -> Self {
        Self::new(CacheWrite::Add(add))
    }

    /// Asks for write-back, which is faster for a key that keeps changing, and can lose the latest writes.
    pub fn write_back(mut self) -> Self {
        self.write_back = true;
        self
    }

    /// Lets a put that writes through leave its line in M. It has an effect only inside a node.
    #[doc(hidden)]
    pub fn keep_line(mut self) -> Self {
        self.keeps_line = true;
        self
    }

    /// Lets the new value end when the old one would have.
    pub fn keep_ttl(mut self) -> Self {
        self.keep_ttl = true;
        self
    }

    /// Writes only while this delivery could still be acknowledged.
    pub fn if_delivery(mut self, delivery: QueueReceipt) -> Self {
        self.if_delivery = Some(delivery);
        self
    }
}

impl KeyWritten {
    /// The answer to a write with this version, and with this sum if it is an addition.
    pub fn new(version: Version, sum: Option<i64>) -> Self {
        Self { version, sum }
    }
}

fn check_write_back(write: &CacheWrite) -> Result<(), Error> {
    let (CacheWrite::Put(Put { through, .. })
    | CacheWrite::Delete(Delete { through, .. })
    | CacheWrite::Add(Add { through, .. })) = write;
    holds(!through, "a write cannot have both through and write_back: leave one of them out")
}

fn check_keep_ttl(write: &CacheWrite) -> Result<(), Error> {
    match write {
        CacheWrite::Put(put) => holds(put.ttl_ms == 0, "a put cannot have both ttl_ms and keep_ttl: leave one out"),
        CacheWrite::Delete(_) | CacheWrite::Add(_) => holds(false, "keep_ttl applies only to a put: leave it out"),
    }
}

specs! {
    WriteKey { write, write_back, keep_ttl, if_delivery, if_exists, keeps_line } {
        check: [
            write.spec().check(),
            holds(!matches!(**write, CacheWrite::Put(Put { fill: 1.., .. })), FILL_HAS_NO_OPTIONS),
            if *write_back { check_write_back(write) } else { Ok(()) },
            if *keep_ttl { check_keep_ttl(write) } else { Ok(()) },
            holds(!if_exists || matches!(**write, CacheWrite::Add(_)), "if_exists is for an addition: use only_if"),
            if_delivery.as_ref().map_or(Ok(()), |of| name("if_delivery.queue", &of.queue)),
        ],
        needs: [if_delivery.as_ref(), &**write],
        routing: Names,
        class: {
            sends: Sends::Nothing,
            begins_work: true,
            frees_room: write.spec().frees_room(),
            applies_to_topic: false,
        },
        effect: write.spec().effect(),
        level: match (keep_ttl, if_delivery) {
            (true, _) => KEEP_TTL_LEVEL,
            (false, Some(_)) => Command::Transact.level(),
            (false, None) => 1,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Request;
    use crate::queue::Transact;

    fn put() -> Put {
        Put { key: "k".into(), ..Put::default() }
    }

    #[test]
    fn options_that_contradict_each_other_are_refused() {
        assert_eq!(WriteKey::put(put()).write_back().keep_ttl().check(), Ok(()));
        for (write, advice) in [
            (WriteKey::put(Put { through: true, ..put() }).write_back(), "both through and write_back"),
            (WriteKey::put(Put { ttl_ms: 5, ..put() }).keep_ttl(), "both ttl_ms and keep_ttl"),
            (WriteKey::add(Add { key: "k".into(), ..Add::default() }).keep_ttl(), "only to a put"),
        ] {
            let error = write.check().unwrap_err();
            assert!(error.message.contains(advice), "{error}");
        }
    }

    #[test]
    fn permissions_are_those_of_the_older_commands() {
        assert_eq!(Request::from(WriteKey::put(put())).needs(), Request::from(put()).needs());
        let delivery = QueueReceipt { queue: "{k}jobs".into(), ..QueueReceipt::default() };
        let older = Transact { if_delivery: Some(delivery.clone()), ..Transact::write(CacheWrite::Put(put())) };
        assert_eq!(Request::from(WriteKey::put(put()).if_delivery(delivery)).needs(), Request::from(older).needs());
    }
}
