//! Writes the queues as records, and restores them. `stored` has the format of the records.
//!
//! A restart calls [`State::restore`] for each record, in any order, and then [`State::finish_restore`], which derives
//! everything else: the lanes, the keys, the timers. A restored replica therefore answers like one that applied every
//! command.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use trine_base::ids::Index;
use trine_base::ledger::Table;
use trine_base::record::{self, BadRecord, Change};

use super::attributes::Attributes;
use super::bitmap::{bit_of, bucket_of, ids_of};
use super::dedup::Remembered;
use super::queues::Features;
use super::stored::{self, Kind, StoredBucket, StoredMessage};
use super::table::{Digest, Message, Slot};
use crate::commands::batch::ID_MAX;
use crate::scheduling::order::{Pass, Rebuild};
use crate::scheduling::places::Place;
use crate::settings::partitions::Mark;
use crate::settings::policy::StoredQueue;
use crate::state::State;

/// A bucket that has changed since its record was written.
#[derive(Clone, Copy, Debug)]
struct DirtyBucket {
    /// The ids in the record, as bits.
    stored: u64,
    /// The ids that commands changed since, as bits.
    touched: u64,
}

/// The buckets that have changed since the last [`State::take_changes`].
#[derive(Clone, Debug, Default)]
pub(crate) struct DirtyBuckets {
    /// The one that changed last stands apart, because the next change is likely to be a neighbour's.
    last: Option<(u64, DirtyBucket)>,
    /// May have an outdated copy of `last`. A search meets the newest, and busiest, first.
    others: BTreeMap<Reverse<u64>, DirtyBucket>,
}

impl DirtyBuckets {
    fn settle(&mut self) {
        if let Some((bucket, dirty)) = self.last.take() {
            self.others.insert(Reverse(bucket), dirty);
        }
    }
}

/// How far [`State::finish_restore_part`] has come.
#[derive(Debug, Default)]
pub struct Finishing {
    /// The last message whose attributes were looked at.
    through: Index,
    /// The last job whose unique key was looked at.
    job: Index,
    /// Whether the declared queues have their policies.
    declared: bool,
    /// The queues whose order is still to be built.
    with_features: BTreeSet<Slot>,
    rebuild: Option<Rebuild>,
}

/// Whether a record remembers a deduplication id.
pub fn is_dedup(key: &[u8]) -> bool {
    matches!(stored::kind_of(key), Ok(Kind::Dedup))
}

impl State {
    /// Notes that a message is about to change. Call this before the change.
    pub(crate) fn mark_dirty(&mut self, id: Index) {
        match &mut self.dirty_buckets.last {
            Some((bucket, dirty)) if *bucket == bucket_of(id) => dirty.touched |= bit_of(id),
            _ => self.mark_other_bucket(id),
        }
    }

    fn mark_other_bucket(&mut self, id: Index) {
        self.dirty_buckets.settle();
        let bucket = bucket_of(id);
        let DirtyBucket { stored, touched } = match self.dirty_buckets.others.get(&Reverse(bucket)) {
            Some(dirty) => *dirty,
            None => DirtyBucket { stored: self.messages.live_bits(bucket), touched: 0 },
        };
        self.dirty_buckets.last = Some((bucket, DirtyBucket { stored, touched: touched | bit_of(id) }));
    }

    /// The records that changed since the last call, in key order. A message that was added and removed in between
    /// leaves no trace.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = self.transitions.take_changes(|name| stored::transition_key(name), record::encode);
        self.dirty_buckets.settle();
        let dirty = std::mem::take(&mut self.dirty_buckets.others);
        let changed = dirty.into_iter().rev().filter_map(|(Reverse(bucket), DirtyBucket { stored, touched })| {
            let live = self.messages.live_bits(bucket);
            let value = (live != 0).then(|| self.encode(bucket));
            (touched & (stored | live) != 0).then(|| Change { key: stored::bucket_key(bucket), value })
        });
        changes.extend(changed);
        changes.extend(self.attributes.take_changes(|id| stored::message_key(Kind::Attributes, *id), record::encode));
        changes.extend(self.places.take_changes(|id| stored::message_key(Kind::Place, *id), record::encode));
        changes.extend(self.dedup.take_changes());
        changes.extend(self.passes.take_changes());
        changes.extend(self.payers.of_queues.take_changes(|name| stored::name_key(Kind::Payer, name), record::encode));
        changes.extend(self.skew.take_changes(|()| stored::ID_OFFSET_KEY.to_vec(), record::encode));
        changes.extend(self.declarations.take_changes(|name| stored::name_key(Kind::Queue, name), record::encode));
        changes.extend(self.marks.take_changes(|name| stored::name_key(Kind::Mark, name), record::encode));
        changes.extend(self.turns.take_changes(stored::turn_key, record::encode));
        changes.extend(self.jobs.take_changes());
        changes
    }

    /// All records, in key order.
    pub fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let buckets = self.messages.buckets().map(|bucket| (stored::bucket_key(bucket), self.encode(bucket)));
        let mut records = self.transitions.records(|name| stored::transition_key(name), record::encode);
        records.extend(buckets);
        records.extend(self.attributes.records(|id| stored::message_key(Kind::Attributes, *id), record::encode));
        records.extend(self.places.records(|id| stored::message_key(Kind::Place, *id), record::encode));
        records.extend(self.dedup.records());
        records.extend(self.passes.records());
        records.extend(self.payers.of_queues.records(|name| stored::name_key(Kind::Payer, name), record::encode));
        records.extend(self.skew.records(|()| stored::ID_OFFSET_KEY.to_vec(), record::encode));
        records.extend(self.declarations.records(|name| stored::name_key(Kind::Queue, name), record::encode));
        records.extend(self.marks.records(|name| stored::name_key(Kind::Mark, name), record::encode));
        records.extend(self.turns.records(stored::turn_key, record::encode));
        records.extend(self.jobs.records());
        records
    }

    /// The value of a bucket's record.
    fn encode(&self, bucket: u64) -> Vec<u8> {
        let payers = self.payers.of_buckets.get(&bucket).cloned().unwrap_or_default();
        let mut record = StoredBucket { payers, ..StoredBucket::default() };
        let mut slots: Vec<Slot> = Vec::new();
        for id in ids_of(bucket, self.messages.live_bits(bucket)) {
            let message = &self.messages[id];
            let queue = &self.queues[message.slot];
            let name_position = slots.iter().position(|slot| *slot == message.slot).unwrap_or_else(|| {
                slots.push(message.slot);
                record.queues.push(queue.name.to_string());
                slots.len() - 1
            });
            let Digest([digest_high, digest_low]) = message.digest;
            record.messages.push(StoredMessage {
                offset: stored::offset_of(id),
                queue: name_position as u8,
                digest_high,
                digest_low,
                bytes: message.bytes,
                enqueued_ms: message.enqueued_ms,
                delivery: queue.deliveries.get(id).cloned(),
            });
        }
        record::encode(&record)
    }

    /// Restores one record of [`State::records`] into a new state. Call this once for each record, then
    /// [`State::finish_restore`].
    ///
    /// # Errors
    /// If this module would not write such a record. The state is then unusable.
    pub fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let is_new = if key.starts_with(stored::TRANSITION_PREFIX) {
            self.transitions.restore(stored::queue_name(key)?.into(), record::decode(key, value)?)
        } else {
            match stored::kind_of(key)? {
                Kind::Bucket => return self.restore_bucket(key, value),
                Kind::Job => return self.jobs.restore(key, value),
                Kind::Dedup => {
                    let remembered: Remembered = record::decode(key, value)?;
                    return self.dedup.restore(&mut self.ledger, key, stored::message_id(key)?, remembered);
                }
                Kind::Attributes => {
                    let attributes: Attributes = record::decode(key, value)?;
                    self.attributes.restore(stored::message_id(key)?, attributes)
                }
                Kind::Pass => {
                    let (queue, tenant) = stored::pass_entry(key)?;
                    self.passes.restore((queue.into(), tenant), record::decode(key, value)?)
                }
                Kind::Turn => self.turns.restore(stored::turn_entry(key)?, record::decode(key, value)?),
                Kind::Place => match (stored::message_id(key)?, record::decode::<Place>(key, value)?) {
                    (id, place) if place.id == id => self.places.restore(id, place),
                    _ => return Err(BadRecord::new(key, "the place of another message")),
                },
                Kind::Skew => match record::decode(key, value)? {
                    skew @ ..=ID_MAX if key == stored::ID_OFFSET_KEY => self.skew.restore((), skew),
                    _ => return Err(BadRecord::new(key, "no distance of ids from log indexes")),
                },
                Kind::Mark => {
                    let name = stored::queue_name(key)?.into();
                    let mark: Mark = record::decode(key, value)?;
                    self.ledger.add(Table::Marks, &mark.identity, 1);
                    self.marks.restore(name, mark)
                }
                Kind::Payer => {
                    let (name, identity) = (stored::queue_name(key)?.into(), record::decode(key, value)?);
                    self.ledger.add(Table::Queues, &identity, 1);
                    self.payers.of_queues.restore(name, identity)
                }
                Kind::Queue => {
                    let declared: StoredQueue = record::decode(key, value)?;
                    self.declarations.restore(stored::queue_name(key)?.into(), declared)
                }
            }
        };
        if is_new { Ok(()) } else { Err(BadRecord::new(key, "the record is there twice")) }
    }

    fn restore_bucket(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let (bucket, record) = stored::decode_bucket(key, value)?;
        if self.messages.live_bits(bucket) != 0 {
            return Err(BadRecord::new(key, "the record is there twice"));
        }
        for message in record.messages {
            let slot = self.queues.find_or_create(&record.queues[usize::from(message.queue)]);
            self.restore_message(stored::id_of(bucket, message.offset), slot, message);
        }
        let bad = || BadRecord::new(key, "a payer of no message");
        self.restore_payers(bucket, record.payers).then_some(()).ok_or_else(bad)
    }

    fn restore_message(&mut self, id: Index, slot: Slot, stored: StoredMessage) {
        let bytes = stored.bytes;
        let message = Message { digest: stored.digest(), enqueued_ms: stored.enqueued_ms, bytes, slot };
        self.messages.insert(id, message);
        self.gauges.bytes += u64::from(bytes);
        let queue = &mut self.queues[slot];
        queue.bytes += u64::from(bytes);
        let deadline_ms = stored.delivery.as_ref().and_then(|delivery| delivery.deadline_ms);
        let void = stored.delivery.as_ref().is_some_and(|delivery| delivery.is_void());
        match deadline_ms {
            Some(deadline_ms) if void => {
                self.timers.deadlines.insert(deadline_ms, id);
                queue.delayed.insert(id);
                self.gauges.delayed += 1;
            }
            Some(deadline_ms) => {
                self.timers.deadlines.insert(deadline_ms, id);
                queue.in_flight += 1;
                queue.in_flight_bytes += u64::from(bytes);
                self.gauges.in_flight += 1;
            }
            // `restore_attributes` moves it later if it is scheduled or dead.
            None => {
                queue.ready.insert(id);
                self.gauges.ready.insert(id);
            }
        }
        if let Some(delivery) = stored.delivery {
            queue.retrying.extend(delivery.is_retrying().then_some(id));
            self.by_attempt.extend(delivery.attempt().map(|mark| (slot, mark.attempt, id)));
            queue.deliveries.insert(id, delivery);
        }
    }

    /// Derives from the restored records what is not stored.
    ///
    /// # Errors
    /// If the records contradict each other.
    pub fn finish_restore(&mut self) -> Result<(), BadRecord> {
        let mut finishing = Finishing::default();
        while !self.finish_restore_part(&mut finishing, usize::MAX)? {}
        Ok(())
    }

    /// [`State::finish_restore`] in parts: goes on with about `messages_max` messages, which must not be 0, and returns
    /// whether that was all. A million messages with priorities take a second.
    ///
    /// # Errors
    /// If the records contradict each other.
    pub fn finish_restore_part(&mut self, finishing: &mut Finishing, messages_max: usize) -> Result<bool, BadRecord> {
        let mut left = messages_max;
        let others = (Bound::Excluded(finishing.through), Bound::Unbounded);
        let ids: Vec<Index> = self.attributes.range(others).map(|(id, _)| *id).take(left).collect();
        for id in ids {
            finishing.with_features.extend(self.restore_attributes(id)?);
            finishing.through = id;
            left -= 1;
        }
        if left == 0 {
            return Ok(false);
        }
        left -= self.restore_jobs(&mut finishing.job, left)?;
        if left == 0 {
            return Ok(false);
        }
        if !finishing.declared {
            finishing.declared = true;
            finishing.with_features.extend(self.restore_declarations());
            for id in self.places.keys() {
                let bad = || BadRecord::new(&stored::message_key(Kind::Place, *id), "the place of no message");
                finishing.with_features.insert(self.messages.get(*id).ok_or_else(bad)?.slot);
            }
            self.restore_profiles();
            self.restore_headers();
        }
        loop {
            let Some(rebuild) = &mut finishing.rebuild else {
                let Some(slot) = finishing.with_features.pop_first() else { break };
                self.queues[slot].features.get_or_insert_default();
                finishing.rebuild = Some(self.begin_rebuild(slot, Pass::Restored));
                continue;
            };
            left -= self.continue_rebuild(rebuild, left);
            if !rebuild.is_done() {
                return Ok(false);
            }
            self.update_age_timer(rebuild.slot);
            finishing.rebuild = None;
        }
        self.refilled.clear();
        Ok(true)
    }

    /// Gives the queues their policies and transitions. Returns those that have any.
    fn restore_declarations(&mut self) -> Vec<Slot> {
        let mut declared = Vec::new();
        for (name, stored) in self.declarations.iter() {
            let StoredQueue { policy, flow, overfull, .. } = stored.clone();
            if overfull {
                self.timers.overfull.insert(Arc::clone(name));
            }
            let slot = self.queues.find_or_create(name);
            let limits = self.jobs.limits_of(name).unwrap_or_default();
            let features = Features { declared: true, policy, limits, flow, ..Features::default() };
            self.queues[slot].features = Some(Box::new(features));
            declared.push(slot);
        }
        for (name, transition) in self.transitions.iter() {
            let slot = self.queues.find_or_create(name);
            self.queues[slot].features.get_or_insert_default().transition = Some(transition.clone());
            declared.push(slot);
        }
        declared
    }

    /// Moves a message to the state that its attributes tell. Returns its queue if the message needs that to have
    /// [`Features`].
    fn restore_attributes(&mut self, id: Index) -> Result<Option<Slot>, BadRecord> {
        let bad = |why: &str| BadRecord { key: stored::message_key(Kind::Attributes, id), why: why.into() };
        let slot = self.messages.get(id).ok_or_else(|| bad("attributes of no message"))?.slot;
        let queue = &mut self.queues[slot];
        let attributes = self.attributes.get(&id).expect("it was listed");
        let due_ms = attributes.due_ms;
        let dead = attributes.dead.is_some();
        if due_ms.is_some() || dead {
            let was_ready = queue.ready.remove(id) && self.gauges.ready.remove(id);
            if !was_ready || (due_ms.is_some() && dead) {
                return Err(bad("a message in two states"));
            }
        }
        if let Some(due_ms) = due_ms {
            self.timers.schedules(attributes.due_clock()).insert((due_ms, id));
            queue.delayed.insert(id);
            self.gauges.delayed += 1;
            self.jobs.endless.add(slot, due_ms, self.messages[id].bytes);
        } else if dead {
            queue.dead.insert(id);
            queue.deaths.extend(attributes.dead.iter().map(|dead| (dead.since_ms, id)));
            self.gauges.dead += 1;
        }
        // This includes messages whose time to live expired in flight. `expire` skips those until their delivery ends.
        if let Some(expires_ms) = attributes.expires_ms.filter(|_| !dead) {
            self.timers.expiries(attributes.by_log).insert((expires_ms, id));
        }
        Ok(attributes.affects_order().then_some(slot))
    }
}
