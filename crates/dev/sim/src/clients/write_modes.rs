//! Which cache writes are write-backs, which keep their line, and which keep their key's time to live.
//!
//! A client's write gets its options on its way into the node, and its answer is unwrapped on the way back. So the
//! checkers hold a `WriteKey` to the rules of the plain write that it wraps.

use std::collections::BTreeMap;

use trine_protocol::cache::{Added, KeyWritten, WriteKey, Written};
use trine_protocol::{Command, Error, Request, Response};
use trine_replica::effect::RequestId;

use super::flights::Sending;
use crate::checker::work_queue;
use crate::world::World;

/// How the clients of a seed write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteMode {
    /// The nodes have a write-back prefix that covers every key.
    Back,
    /// Some requests ask for write-back, so a key goes back and forth between the modes.
    Mixed,
    /// Every write has the default.
    Through,
}

/// The command that each `WriteKey` under way stands for.
#[derive(Debug, Default)]
pub(crate) struct Wrapped(BTreeMap<RequestId, Command>);

impl Wrapped {
    /// In a seed with mixed modes, adds `write_back` to half of the writes. Half of the other puts keep their line, as
    /// those of `/cache/write` do, a few puts get `keep_ttl`, and some additions `if_exists`.
    pub(crate) fn wrap(&mut self, world: &World, sending: Sending) -> Sending {
        if of_seed(world) != WriteMode::Mixed || work_queue::is_named(&sending.request) {
            return sending;
        }
        let asks_write_back = sending.number.is_multiple_of(2);
        let keeps_ttl = sending.number.is_multiple_of(7);
        let keeps_line = sending.number % 4 == 1;
        let write = match &sending.request {
            Request::Put(put) if put.fill > 0 => return sending,
            Request::Put(put) if keeps_ttl && put.ttl_ms == 0 => WriteKey::put(put.clone()).keep_ttl(),
            Request::Put(put) if asks_write_back && !put.through => WriteKey::put(put.clone()).write_back(),
            Request::Put(put) if keeps_line => WriteKey::put(put.clone()).keep_line(),
            Request::Delete(delete) if asks_write_back && !delete.through => {
                WriteKey::delete(delete.clone()).write_back()
            }
            Request::Add(add) if sending.number % 3 == 1 => {
                let mut write = WriteKey::add(add.clone());
                write.write_back = asks_write_back && !add.through;
                write.if_exists = true;
                write
            }
            Request::Add(add) if asks_write_back && !add.through => WriteKey::add(add.clone()).write_back(),
            _ => return sending,
        };
        self.0.insert(sending.id, sending.request.command());
        Sending { request: write.into(), ..sending }
    }

    /// The answer that the plain write would have got.
    pub(crate) fn unwrap_answer(&mut self, id: RequestId, result: Result<Response, Error>) -> Result<Response, Error> {
        let command = self.0.remove(&id);
        let Ok(Response::WriteKey(KeyWritten { version, sum, .. })) = result else { return result };
        Ok(match (command, sum) {
            (Some(Command::Put), None) => Response::Put(Written { version }),
            (Some(Command::Delete), None) => Response::Delete(Written { version }),
            (Some(Command::Add), Some(sum)) => Response::Add(Added { sum, version }),
            other => panic!("the answer to a WriteKey does not fit its write: {other:?}"),
        })
    }
}

pub(crate) fn of_seed(world: &World) -> WriteMode {
    // Most of the cache's planted bugs need an owner.
    if !world.is_as_drawn() {
        return WriteMode::Back;
    }
    [WriteMode::Back, WriteMode::Mixed, WriteMode::Through, WriteMode::Mixed][(world.seed % 4) as usize]
}
