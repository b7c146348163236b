//! The bytes of the history's files. Numbers are little-endian.
//!
//! ```text
//!   file      block*
//!   block     "TJH1", length: u32, XXH3 of the content: u64, content
//!   segment   a block with its `Header`, then blocks of events
//!   event     job: u64, elapsed time: u64, length: u32, `What` as MessagePack
//! ```
//!
//! A reader skips damage by looking for the next block. Texts are stored as they are, so a search can rule out most
//! events without decoding them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_queue::history::{Life, What};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const MAGIC: &[u8] = b"TJH1";
const BLOCK_HEAD_BYTES: usize = 16;
const EVENT_HEAD_BYTES: usize = 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) queue: String,
    /// The identity that has sent its first job.
    pub(super) owner: String,
    pub(super) first_ms: u64,
}

/// An event that is not decoded yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stored<'a> {
    pub(super) id: Index,
    pub(super) at_ms: u64,
    /// With its head.
    pub(super) bytes: &'a [u8],
}

/// The intact events of a segment.
#[derive(Debug, Default)]
pub(super) struct Contents<'a> {
    pub(super) events: Vec<Stored<'a>>,
    pub(super) is_damaged: bool,
}

/// The first bytes of a file.
pub(super) fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(bytes_max as usize);
    File::open(path)?.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn block(content: &[u8], seed: u64) -> Vec<u8> {
    [MAGIC, &(content.len() as u32).to_le_bytes(), &xxh3_64_with_seed(content, seed).to_le_bytes(), content].concat()
}

/// The content of the block at the start of these bytes, if it is intact.
pub(super) fn first_block(bytes: &[u8], seed: u64) -> Option<&[u8]> {
    let (length, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let content = rest.get(..u32::from_le_bytes(*length) as usize)?;
    (xxh3_64_with_seed(content, seed) == u64::from_le_bytes(*checksum)).then_some(content)
}

pub(super) fn push_event(events: &mut Vec<u8>, id: Index, at_ms: u64, what: &What) {
    events.extend(id.to_le_bytes());
    events.extend(at_ms.to_le_bytes());
    events.extend([0; 4]);
    let start = events.len();
    rmp_serde::encode::write(events, what).expect("a vector grows");
    let length = (events.len() - start) as u32;
    events[start - 4..start].copy_from_slice(&length.to_le_bytes());
}

/// The latest time of the events that begin in the first bytes of a segment. The last block may be cut, so this checks
/// none. Damage can only cost a search the reading of a segment, or hide jobs of a damaged one.
pub(super) fn latest_ms(mut start: &[u8]) -> u64 {
    let (mut latest_ms, mut is_header) = (0, true);
    while let Some((head, rest)) = start.split_first_chunk::<BLOCK_HEAD_BYTES>() {
        let length = u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize;
        let mut content;
        (content, start) = rest.split_at(length.min(rest.len()));
        while !is_header && let Some((_, at_ms, length)) = event_head(content) {
            latest_ms = latest_ms.max(at_ms);
            content = content.get(EVENT_HEAD_BYTES + length..).unwrap_or_default();
        }
        is_header = false;
    }
    latest_ms
}

/// The job, the time and the length of the event at the start of these bytes.
fn event_head(bytes: &[u8]) -> Option<(Index, u64, usize)> {
    let (id, rest) = bytes.split_first_chunk()?;
    let (at_ms, rest) = rest.split_first_chunk()?;
    Some((u64::from_le_bytes(*id), u64::from_le_bytes(*at_ms), u32::from_le_bytes(*rest.first_chunk()?) as usize))
}

/// The events in the content of a block.
pub(super) fn events_in(mut content: &[u8]) -> impl Iterator<Item = Stored<'_>> {
    std::iter::from_fn(move || {
        let (id, at_ms, length) = event_head(content)?;
        Some(Stored { id, at_ms, bytes: content.split_off(..EVENT_HEAD_BYTES + length)? })
    })
}

/// What a file of keys has for one key.
pub(super) fn key_hash(key: &str) -> [u8; 4] {
    (xxh3_64(key.as_bytes()) as u32).to_le_bytes()
}

impl Stored<'_> {
    /// None for an event that a later version has added.
    pub(super) fn what(&self) -> Option<What> {
        rmp_serde::from_slice(&self.bytes[EVENT_HEAD_BYTES..]).ok()
    }

    /// Whether it is a [`What::Sent`]: a map with one entry, whose key has these four letters.
    pub(super) fn is_send(&self) -> bool {
        self.bytes[EVENT_HEAD_BYTES..].starts_with(b"\x81\xa4Sent")
    }

    /// Whether it is a send whose arguments may be absent or cut. This is much faster than to decode it.
    pub(super) fn may_lack_arguments(&self) -> bool {
        const FALSE: u8 = 0xc2;
        let has = |mark: &str| memchr::memmem::find(self.bytes, mark.as_bytes()).is_some();
        self.is_send() && (self.bytes.ends_with(&[FALSE]) || has("…") || has("..."))
    }
}

impl<'a> Contents<'a> {
    /// The events in the bytes of a file that should have `length` of them.
    pub(super) fn of(file: &'a [u8], length: u64, seed: u64) -> Self {
        let mut contents = Self { events: Vec::new(), is_damaged: (file.len() as u64) < length };
        let mut rest = file;
        while !rest.is_empty() {
            let Some(content) = first_block(rest, seed) else {
                contents.is_damaged = true;
                rest = memchr::memmem::find(&rest[1..], MAGIC).map_or(&[], |at| &rest[1 + at..]);
                continue;
            };
            let is_header = rest.len() == file.len();
            rest = &rest[BLOCK_HEAD_BYTES + content.len()..];
            if !is_header {
                contents.events.extend(events_in(content));
            }
        }
        contents
    }

    /// The wanted jobs, newest first. Each is decoded only when it is reached.
    pub(super) fn lives(
        &self,
        queue: &'a str,
        is_wanted: &dyn Fn(Index) -> bool,
    ) -> impl Iterator<Item = (Index, Life)> + use<'a> {
        let mut by_job = BTreeMap::<Index, Vec<Stored<'a>>>::new();
        for event in self.events.iter().filter(|event| is_wanted(event.id)) {
            by_job.entry(event.id).or_default().push(*event);
        }
        by_job.into_iter().rev().filter_map(move |(id, events)| Some((id, life_of(queue, events)?)))
    }
}

/// None if the job's send is not among its events, because it has no history, or that was erased.
fn life_of(queue: &str, mut events: Vec<Stored<'_>>) -> Option<Life> {
    let send = events.iter().find(|event| event.is_send())?;
    let What::Sent(sent) = send.what()? else { return None };
    let mut life = Life::new(queue, send.id, send.at_ms, *sent);
    // After a restart, a replica applies its last entries again.
    let mut seen = BTreeSet::new();
    events.retain(|event| !event.is_send() && seen.insert(*event));
    events.sort_by_key(|event| event.at_ms);
    for event in events {
        if let Some(what) = event.what() {
            life.add(event.at_ms, what);
        }
    }
    Some(life)
}
