//! The batches that clients send. A batch takes effect when its entry is applied, so the observer has seen its values
//! from that instant.

use std::sync::Arc;

use bytes::Bytes;
use trine_primitives::ids::NodeId;
use trine_primitives::ledger::Payer;
use trine_protocol::Error;
use trine_protocol::cache::{KeyWrite, OnlyIf, Put, Version, WriteKeys};

use super::step::FINDS_SPACE;
use super::world::{KEYS, LARGE_BYTES, Waits, Want, World};
use crate::{Batch, BatchDone, Versioned, WriteId};

/// What a batch writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum BatchKind {
    /// Both keys, in their order or the other way round.
    Both { reversed: bool },
    /// Both keys atomically, the second one under a condition that fails.
    Doomed,
    /// A large evictable value of this key.
    Large(&'static str),
}

impl BatchKind {
    fn request(self, value: &Bytes) -> WriteKeys {
        let put = |key: &str| Put { key: key.into(), value: value.clone(), ..Put::default() };
        let [first, second] = KEYS.map(put);
        let puts = match self {
            Self::Both { reversed: false } => vec![first, second],
            Self::Both { reversed: true } => vec![second, first],
            Self::Doomed => vec![first, Put { only_if: OnlyIf::Version(Version::default()), ..second }],
            Self::Large(key) => vec![Put { value: vec![b'v'; LARGE_BYTES].into(), ..put(key) }],
        };
        let writes = puts.into_iter().map(KeyWrite::Put).collect();
        WriteKeys { writes, atomic: self == Self::Doomed, evictable: matches!(self, Self::Large(_)) }
    }
}

impl World {
    /// A client of the home's node sends a batch.
    pub(super) fn ask_batch(&mut self, kind: BatchKind) {
        let (at, request) = (self.present().node, kind.request(&self.value()));
        self.next_caller += 1;
        let id = WriteId { session: 0, sequence: self.next_caller };
        self.waits.insert(id.sequence, Waits { node: at, key: 0, want: Want::Batch(kind), floor: Version::default() });
        self.act(at, |world, step| {
            let from = NodeId::numbered(at);
            world.with_home(step, |home, turn| home.take_batch(turn, id, from, Payer::default(), request));
        });
    }

    /// Answers the client of a batch, and checks the result.
    pub(super) fn batch_applied(&mut self, id: WriteId, batch: &Batch, result: &Result<BatchDone, Error>) {
        let waited = self.waits.remove(&id.sequence).is_some();
        let puts = batch.request.writes.iter().filter_map(KeyWrite::put);
        match result {
            Ok(done) if done.failed.is_empty() => {
                for put in puts {
                    let value = Versioned::new(Version { epoch: done.epoch, count: 0 }, Some(put.value.clone()));
                    if let Some(key) = KEYS.iter().position(|key| *key == put.key) {
                        self.saw(key, &value);
                    }
                }
                Arc::make_mut(&mut self.seen).done += u8::from(waited);
            }
            Ok(done) => self.broken(FINDS_SPACE, format!("{done:?}")),
            Err(_) => Arc::make_mut(&mut self.seen).refused.extend(puts.map(|put| put.value.clone())),
        }
    }
}
