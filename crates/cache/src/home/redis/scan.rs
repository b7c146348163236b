//! A pass over the group's keys in Redis, which measures them or imports them into the log.
//!
//! The home asks for a page of names, imports each key in a transaction of its own, and asks for the next page. The
//! transaction orders the import among the key's writes, so the cache goes on serving.
//!
//! # Invariants
//! - Redis' `SCAN` returns every key that is there from the first page to the last. No key that a scan looks for leaves
//!   the log in that time, so none is missed.
//! - A cursor means nothing to a Redis that has restarted, so a new connection begins a new scan.

use std::collections::BTreeSet;

use trine_protocol::cache::is_reserved_name;
use trine_protocol::limits::VALUE_BYTES_MAX;
use trine_protocol::{Error, ErrorCode};

use super::super::directory::{BusRequest, RequestKind};
use super::super::{Home, HomeTurn};
use super::{RedisCall, RedisStatus, away};
use crate::memory::{Command, Import, Memory};

/// Keys that are imported at once.
const IMPORTS_MAX: usize = 64;

/// Some of the group's keys in Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPage {
    /// The keys, in no order. A key may be on several pages.
    pub keys: Vec<ScannedKey>,
    /// The cursor of the next page; None after the last.
    pub next: Option<u64>,
}

/// A key that has a value in Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedKey {
    /// The key.
    pub key: String,
    /// The length of its value.
    pub value_bytes: usize,
    /// See [`may_be_lock_token`](crate::may_be_lock_token).
    pub may_be_lock: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Purpose {
    Measure,
    ImportCoordination,
    ImportAll,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Scan {
    purpose: Purpose,
    /// The cursor of the next page; None after the last.
    cursor: Option<u64>,
    /// The number of the call for that page, while it is under way.
    ticket: Option<u64>,
    /// The keys of the last page that are not imported yet.
    pending: BTreeSet<String>,
    /// After an error, the scan pauses until this instant.
    resumes_us: u64,
    /// The keys that the log lacked, and what they add to main memory.
    keys: u64,
    bytes: u64,
}

impl Scan {
    pub(super) fn new(purpose: Purpose) -> Self {
        Self { purpose, cursor: Some(0), ticket: None, pending: BTreeSet::new(), resumes_us: 0, keys: 0, bytes: 0 }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.cursor.is_none() && self.pending.is_empty()
    }
}

impl Home {
    /// The keys and bytes of the scan that is under way.
    pub(super) fn scanned_so_far(&self) -> (u64, u64) {
        self.stage.scan.as_ref().map_or((0, 0), |scan| (scan.keys, scan.bytes))
    }

    /// Whether the import of the keys of coordination waits for space. Nobody has asked for it, so it leaves half of
    /// the free main memory to new values.
    pub fn import_lacks_room(&self, memory: &Memory) -> bool {
        let Some(scan) = self.stage.scan.as_ref().filter(|scan| scan.purpose == Purpose::ImportCoordination) else {
            return false;
        };
        self.check_fit(memory, scan.bytes).is_err() && scan.pending.iter().any(|key| !memory.is_authoritative(key))
    }

    /// Checks that so many more bytes fit into main memory, and on the machines of all replicas.
    pub(super) fn check_fit(&self, memory: &Memory, bytes: u64) -> Result<(), Error> {
        let by_setting = self.config.memory_bytes_max.saturating_sub(memory.bytes()) as u64;
        let by_machines = self.eviction.room_bytes.unwrap_or(u64::MAX).saturating_sub(memory.evictable().bytes);
        let free = by_setting.min(by_machines);
        if bytes <= free {
            return Ok(());
        }
        let remedy = if free == by_setting { "raise --cache-mb" } else { "give the nodes more memory or disk" };
        let what = format!("the values in Redis do not fit: they need {bytes} bytes, and {free} are free");
        Err(Error::new(ErrorCode::TooLarge, format!("{what}; {remedy}, or delete keys")))
    }

    /// Begins the next imports, or asks for the next page.
    pub(in crate::home) fn continue_scan(&mut self, turn: &mut HomeTurn<'_>) {
        if self.stage.scan.is_none() || turn.leader.redis != RedisStatus::Ready || !self.is_serving(turn) {
            return;
        }
        let lacks_room = self.import_lacks_room(turn.memory);
        let Some(scan) = &mut self.stage.scan else { return };
        if lacks_room || scan.ticket.is_some() || turn.now_us() < scan.resumes_us {
            return;
        }
        scan.pending.retain(|key| !turn.memory.is_authoritative(key));
        if !scan.pending.is_empty() {
            let keys: Vec<String> = scan.pending.iter().take(IMPORTS_MAX).cloned().collect();
            keys.iter().for_each(|key| self.queue_import(turn, key));
        } else if let Some(cursor) = scan.cursor {
            self.last_transaction += 1;
            scan.ticket = Some(self.last_transaction);
            turn.out.redis.push(RedisCall::Scan { ticket: self.last_transaction, cursor });
        } else {
            let purpose = scan.purpose;
            self.scan_ended(turn, purpose);
        }
    }

    fn queue_import(&mut self, turn: &mut HomeTurn<'_>, key: &str) {
        let entry = self.directory.entry(key);
        if !entry.requests().any(|request| matches!(request.kind, RequestKind::Import)) {
            entry.waiting.push_back(BusRequest::of_home(self.node, RequestKind::Import));
            self.advance(turn, key);
        }
    }

    /// Redis has answered a `Scan`.
    pub(super) fn scanned(&mut self, turn: &mut HomeTurn<'_>, ticket: u64, result: Result<ScanPage, String>) {
        let Some(scan) = self.stage.scan.as_mut().filter(|scan| scan.ticket == Some(ticket)) else { return };
        let page = match result {
            Ok(page) => page,
            Err(why) => return self.scan_failed(turn, away(why)),
        };
        scan.ticket = None;
        scan.cursor = page.next;
        let purpose = scan.purpose;
        let mut page_bytes = 0;
        for ScannedKey { key, value_bytes, may_be_lock } in page.keys {
            // Only another program can have stored a value above the limit.
            let is_too_large = value_bytes > VALUE_BYTES_MAX;
            let is_coordination = (may_be_lock || is_reserved_name(&key)) && !is_too_large;
            if turn.memory.is_authoritative(&key) || (purpose == Purpose::ImportCoordination && !is_coordination) {
                continue;
            }
            if is_too_large {
                return self.scan_failed(turn, too_large(&key, value_bytes));
            }
            let reminder_bytes = turn.memory.summary(&key).map_or(0, |reminder| reminder.size);
            page_bytes += (key.len() + value_bytes).saturating_sub(reminder_bytes) as u64;
            scan.keys += 1;
            if purpose != Purpose::Measure {
                scan.pending.insert(key);
            }
        }
        scan.bytes += page_bytes;
        if purpose == Purpose::ImportAll
            && let Err(error) = self.check_fit(turn.memory, page_bytes)
        {
            return self.scan_failed(turn, error);
        }
        self.continue_scan(turn);
    }

    /// Ends the scan with an error for the operator, or begins it again after a pause.
    pub(super) fn scan_failed(&mut self, turn: &HomeTurn<'_>, error: Error) {
        let Some(Scan { purpose, .. }) = self.stage.scan.take() else { return };
        if purpose == Purpose::Measure || (purpose == Purpose::ImportAll && error.code == ErrorCode::TooLarge) {
            self.stage.failure = Some(error);
        } else {
            let resumes_us = turn.now_us() + 5 * self.config.retry_us;
            self.stage.scan = Some(Scan { resumes_us, ..Scan::new(purpose) });
        }
    }

    /// Puts the value that was just fetched into the log.
    pub(in crate::home) fn import(&mut self, turn: &mut HomeTurn<'_>, key: &str, request: BusRequest) {
        let value = self.newest(turn.memory, key);
        let Some(scan) = self.stage.scan.as_mut().filter(|scan| scan.pending.contains(key)) else { return };
        let value_bytes = value.value.as_ref().map_or(0, |value| value.len());
        if turn.memory.is_authoritative(key) || value.value.is_none() {
            scan.pending.remove(key);
        } else if value_bytes > VALUE_BYTES_MAX {
            self.scan_failed(turn, too_large(key, value_bytes));
        } else {
            let transaction = self.invalidate(turn, key, request, None);
            turn.propose(key, transaction, Command::Import(Import { key: key.to_owned(), value, writer: self.node }));
        }
    }
}

fn too_large(key: &str, bytes: usize) -> Error {
    let what = format!("key '{key}' has {bytes} bytes in Redis, and {VALUE_BYTES_MAX} are allowed: delete it first");
    Error::new(ErrorCode::TooLarge, what)
}
