//! The format of the records. Messages are packed: one record for each bucket of 64 consecutive ids.
//!
//! **Why packed.** One record for each message would make sled the slowest part of an enqueue. **Why 64, and by
//! id.** Messages that are enqueued together are acknowledged at about the same time, so a checkpoint writes a run
//! of neighbours. The bucket of a message follows from its id alone, so a replica that was restored from a snapshot
//! packs exactly like one that applied every command. A change to one message rewrites its bucket, 2.5 KiB if all 64
//! messages are live. Larger buckets would write more for a single straggler, and gain nothing.
//!
//! ```text
//! key    'q'  bucket, u64 big-endian                  64 * bucket is the first id
//! value  [ [queue name, ...], [message, ...] ]        MessagePack, messages in the order of their ids
//!        a third field, if any message has a payer: [ [identity, its messages as bits], ... ]
//! message  [ offset in the bucket, position of the name, digest high, digest low, bytes, enqueued_ms, delivery or nil ]
//! delivery [ token, deadline_ms or nil, count, details ]    nil deadline: ready again after a timeout, or dead
//! details  [ void, consumer, since_ms, snoozed, reception, yields ]    left out if there are none
//! ```
//!
//! The other records have a letter after the `q`. A bucket has a zero there, because no id is large enough for more.
//!
//! ```text
//! 'q' 'a'  id, u64 big-endian                                 options and history of a message
//! 'q' 'b'  id, u64 big-endian                                 the position of a message that moved to the back, from level 4
//! 'q' 'd'  id, u64 big-endian                                 the deduplication id of a message, and when it is forgotten
//! 'q' 'e'  bucket, u64 big-endian                             the same for a bucket, as [ [offset, id], ... ], from level 7
//! 'q' 'f'  length of the name, u16 big-endian, name, tenant   the pass of a tenant in a queue with a fair share
//! 'q' 'i'  name                                               the identity that pays for a queue, from feature level 3
//! 'q' 'n'                                                     by how much ids are ahead of log indexes, from feature level 3
//! 'q' 'p'  name                                               a declaration: policy and flow
//! 'q' 'r'  name                                               the mark of a change of partitions, from feature level 3
//! 'q' 't'  [name, priority, tenant or nil], MessagePack       a tenant's turn or a lane's clock, from level 4
//! 'q' 'x'  letter of a table, its key                         a row of a `side_table`, from feature level 3
//! ```
//!
//! The key of a `transition` is [`TRANSITION_PREFIX`] and the name of its queue.
//!
//! A bucket names its queues itself. So no record depends on another, they can be restored in any order, and no queue
//! is left behind without messages. With 64 names of 512 bytes a record takes 36 KiB; sled writes values from 64 KiB on
//! to separate files that it does not sync.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::Identity;
use trine_primitives::record::{self, BadRecord};
use trine_protocol::limits::{NAME_BYTES_MAX, VALUE_BYTES_MAX};

use super::bitmap::BUCKET_INDICES;
use super::delivery::Delivery;
use super::table::Digest;

/// The highest id of a message: the highest integer that every JSON reader takes exactly.
pub const ID_MAX: Index = (1 << 53) - 1;

/// Length of a bucket's key: the prefix and the number of the bucket.
const KEY_BYTES: usize = 9;

/// How the keys of transitions begin. They are among the group's metadata.
pub const TRANSITION_PREFIX: &[u8] = &[record::prefix::META, b't', b'r', b'a', b'n', b's'];

/// The kind of a record, which is the second byte of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// The messages of a bucket.
    Bucket = 0,
    /// Options and history of one message.
    Attributes = b'a',
    /// The position of a message that was moved to the back of its queue.
    Position = b'b',
    /// A deduplication id that was sent below feature level 7.
    Dedup = b'd',
    /// The deduplication ids of a bucket of messages.
    DedupBucket = b'e',
    /// The pass of a tenant.
    Pass = b'f',
    /// The identity that pays for a queue.
    Payer = b'i',
    /// The distance of ids from log indexes.
    IdOffset = b'n',
    /// A declaration.
    Queue = b'p',
    /// The mark of a change of partitions.
    Mark = b'r',
    /// The turn of a tenant, or the clock of a lane.
    Turn = b't',
    /// A row of one of the side tables of jobs.
    Job = b'x',
}

impl Kind {
    pub(crate) const fn letter(self) -> u8 {
        self as u8
    }
}

pub(crate) fn kind_of(key: &[u8]) -> Result<Kind, BadRecord> {
    let letter = match key {
        [record::prefix::QUEUE, letter, ..] => *letter,
        // Too short for any record. Reading it as a bucket gives an error that says what the key should look like.
        _ => return Ok(Kind::Bucket),
    };
    use Kind::*;
    let all = [Bucket, Attributes, Position, Dedup, DedupBucket, Pass, Payer, IdOffset, Queue, Mark, Turn, Job];
    let known = all.into_iter().find(|kind| kind.letter() == letter);
    known.ok_or_else(|| BadRecord { key: key.to_vec(), why: format!("no record of a queue begins with {letter}") })
}

/// Refuses a record that was restored before.
pub(crate) fn check_is_new(key: &[u8], is_new: bool) -> Result<(), BadRecord> {
    if is_new { Ok(()) } else { Err(BadRecord::new(key, "the record is there twice")) }
}

/// Whether a record remembers deduplication ids.
pub fn is_dedup(key: &[u8]) -> bool {
    matches!(kind_of(key), Ok(Kind::Dedup | Kind::DedupBucket))
}

/// The key of a record that belongs to one message, or to one bucket of them.
pub(crate) fn message_key(kind: Kind, id: Index) -> Vec<u8> {
    [&[record::prefix::QUEUE, kind.letter()], id.to_be_bytes().as_slice()].concat()
}

/// The id in a key that `message_key` has made.
pub(crate) fn message_id(key: &[u8]) -> Result<Index, BadRecord> {
    let id = key.get(2..).and_then(|id| id.try_into().ok()).map(u64::from_be_bytes);
    id.filter(|id| *id > 0 && *id <= ID_MAX).ok_or_else(|| BadRecord::new(key, "no message's id"))
}

/// The key of the distance of ids from log indexes.
pub const ID_OFFSET_KEY: &[u8] = &[record::prefix::QUEUE, Kind::IdOffset.letter()];

/// The key of a record that belongs to a queue: its declaration, its payer or its mark.
pub(crate) fn name_key(kind: Kind, name: &str) -> Vec<u8> {
    [&[record::prefix::QUEUE, kind.letter()], name.as_bytes()].concat()
}

/// The key of a transition.
pub(crate) fn transition_key(name: &str) -> Vec<u8> {
    [TRANSITION_PREFIX, name.as_bytes()].concat()
}

/// The queue that the key of a declaration, a mark or a transition names.
pub(crate) fn queue_name(key: &[u8]) -> Result<&str, BadRecord> {
    let name = key.strip_prefix(TRANSITION_PREFIX).unwrap_or(&key[2..]);
    let name = std::str::from_utf8(name).ok().filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()));
    name.ok_or_else(|| BadRecord::new(key, "no queue's name"))
}

/// The key of a tenant's pass.
pub(crate) fn pass_key(queue: &str, tenant: &str) -> Vec<u8> {
    let length = u16::try_from(queue.len()).expect("a name has at most 512 bytes");
    let head = [record::prefix::QUEUE, Kind::Pass.letter()];
    [head.as_slice(), &length.to_be_bytes(), queue.as_bytes(), tenant.as_bytes()].concat()
}

/// The queue and the tenant that a pass's key names.
pub(crate) fn pass_entry(key: &[u8]) -> Result<(String, String), BadRecord> {
    let bad = || BadRecord::new(key, "no queue's name and tenant");
    let (length, names) = key[2..].split_first_chunk::<2>().ok_or_else(bad)?;
    let (queue, tenant) = names.split_at_checked(u16::from_be_bytes(*length).into()).ok_or_else(bad)?;
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| bad());
    Ok((text(queue)?, text(tenant)?))
}

/// A queue, a priority, and a tenant; None for the clock of the lane.
pub(crate) type TurnKey = (Arc<str>, u8, Option<String>);

/// The key of a tenant's turn, or of a lane's clock.
pub(crate) fn turn_key((queue, priority, tenant): &TurnKey) -> Vec<u8> {
    [vec![record::prefix::QUEUE, Kind::Turn.letter()], record::encode(&(&**queue, priority, tenant))].concat()
}

/// The parts of a key that `turn_key` has made.
pub(crate) fn turn_entry(key: &[u8]) -> Result<TurnKey, BadRecord> {
    let (queue, priority, tenant): (String, _, _) = record::decode(key, &key[2..])?;
    Ok((queue.into(), priority, tenant))
}

/// The messages of one bucket that each identity pays for, as bits.
pub(crate) type BucketPayers = Vec<(Identity, u64)>;

/// The record of a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredBucket {
    /// Names of the queues, in the order in which the messages refer to them.
    pub queues: Vec<String>,
    /// The live messages, in the order of their ids.
    pub messages: Vec<StoredMessage>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub payers: BucketPayers,
}

/// One message in the record of a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredMessage {
    /// Its id minus the first index of the bucket.
    pub offset: u8,
    /// Position of its queue in `queues`.
    pub queue: u8,
    pub digest_high: u64,
    pub digest_low: u64,
    /// Size of the body.
    pub bytes: u32,
    /// Log time at which it was enqueued.
    pub enqueued_ms: u64,
    /// The newest delivery, if there was one.
    pub delivery: Option<Delivery>,
}

impl StoredMessage {
    pub(crate) fn digest(&self) -> Digest {
        Digest([self.digest_high, self.digest_low])
    }
}

/// The key of a bucket's record.
pub(crate) fn bucket_key(bucket: u64) -> Vec<u8> {
    [&[record::prefix::QUEUE], bucket.to_be_bytes().as_slice()].concat()
}

/// Decodes the record of a bucket, and rejects it if it would break an invariant.
pub(crate) fn decode_bucket(key: &[u8], value: &[u8]) -> Result<(u64, StoredBucket), BadRecord> {
    let bad = |why: String| BadRecord { key: key.to_vec(), why };
    let number = match key {
        [record::prefix::QUEUE, bucket @ ..] => bucket.try_into().map(u64::from_be_bytes).ok(),
        _ => None,
    };
    let number =
        number.ok_or_else(|| bad(format!("the key is not 'q' and the {} bytes of a bucket", KEY_BYTES - 1)))?;
    if number > ID_MAX / BUCKET_INDICES {
        return Err(bad(format!("bucket {number} lies beyond every log")));
    }
    let bucket: StoredBucket = record::decode(key, value)?;
    if bucket.messages.is_empty() {
        return Err(bad("no message in it".into()));
    }
    if let Some(name) = bucket.queues.iter().find(|name| name.is_empty() || name.len() > NAME_BYTES_MAX) {
        return Err(bad(format!("a queue's name has {} bytes", name.len())));
    }
    // Offsets must rise, and no message has the id 0.
    let mut lowest_offset = u64::from(number == 0);
    for message in &bucket.messages {
        let offset = u64::from(message.offset);
        if offset >= BUCKET_INDICES || offset < lowest_offset {
            return Err(bad(format!("a message at offset {offset} where none can be")));
        }
        if usize::from(message.queue) >= bucket.queues.len() {
            return Err(bad(format!("message {offset} is in queue {} of {}", message.queue, bucket.queues.len())));
        }
        if message.bytes as usize > VALUE_BYTES_MAX {
            return Err(bad(format!("message {} has a body of {} bytes", message.offset, message.bytes)));
        }
        // Only a delivery that was given back unseen does not count.
        let never_was = |delivery: &Delivery| delivery.token == 0 || (delivery.count == 0 && !delivery.is_void());
        if message.delivery.as_ref().is_some_and(never_was) {
            return Err(bad(format!("message {} has a delivery that never was", message.offset)));
        }
        lowest_offset = offset + 1;
    }
    Ok((number, bucket))
}

/// Position of an id in its bucket.
pub(crate) fn offset_of(id: Index) -> u8 {
    (id % BUCKET_INDICES) as u8
}

/// The id of a message at this offset.
pub(crate) fn id_of(bucket: u64, offset: u8) -> Index {
    bucket * BUCKET_INDICES + u64::from(offset)
}
