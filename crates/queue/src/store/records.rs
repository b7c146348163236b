//! Writes the tables of the [`Store`] as records, and restores them. `stored` has the format of the records, and
//! `lifecycle::records` adds those of the other modules.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use trine_primitives::ids::Index;
use trine_primitives::ledger::Table;
use trine_primitives::record::{self, BadRecord, Change};
use trine_protocol::queue::Suspicion;

use super::Store;
use super::bitmap::{bit_of, bucket_of, ids_of};
use super::declarations::Declaration;
use super::packed::DirtyBucket;
use super::positions::Position;
use super::queues::Features;
use super::side_table::Records;
use super::stored::{self, ID_MAX, Kind, StoredBucket, StoredMessage};
use super::table::{Digest, Message, Slot};

/// The buckets that have changed since the last [`Store::take_changes`].
#[derive(Clone, Debug, Default)]
pub(super) struct DirtyBuckets {
    /// The one that changed last is kept apart, because the next change is likely to be a neighbour's.
    last: Option<(u64, DirtyBucket)>,
    /// May have an outdated copy of `last`. In reverse order, so that a search meets the newest and busiest first.
    others: BTreeMap<Reverse<u64>, DirtyBucket>,
}

impl DirtyBuckets {
    /// Moves `last` to the others.
    fn flush_last(&mut self) {
        if let Some((bucket, dirty)) = self.last.take() {
            self.others.insert(Reverse(bucket), dirty);
        }
    }
}

impl Store {
    /// Notes that a message or its delivery is about to change. Call this before the change.
    pub(crate) fn mark_dirty(&mut self, id: Index) {
        match &mut self.dirty_buckets.last {
            Some((bucket, dirty)) if *bucket == bucket_of(id) => dirty.touched |= bit_of(id),
            _ => self.mark_other_bucket(id),
        }
    }

    fn mark_other_bucket(&mut self, id: Index) {
        self.dirty_buckets.flush_last();
        let bucket = bucket_of(id);
        let mut dirty = match self.dirty_buckets.others.get(&Reverse(bucket)) {
            Some(dirty) => *dirty,
            None => DirtyBucket { stored: self.messages.live_bits(bucket), touched: 0 },
        };
        dirty.touched |= bit_of(id);
        self.dirty_buckets.last = Some((bucket, dirty));
    }

    /// The records that changed since the last call, except those of side tables.
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = self.take_bucket_changes();
        changes.extend(self.attributes.take_changes(|id| stored::message_key(Kind::Attributes, *id), record::encode));
        changes.extend(self.positions.take_changes(|id| stored::message_key(Kind::Position, *id), record::encode));
        changes.extend(self.dedup.take_changes());
        changes.extend(self.payers.of_queues.take_changes(|name| stored::name_key(Kind::Payer, name), record::encode));
        changes.extend(self.id_offset.take_changes(|()| stored::ID_OFFSET_KEY.to_vec(), record::encode));
        changes.extend(self.declarations.take_changes(|name| stored::name_key(Kind::Queue, name), record::encode));
        changes.extend(self.marks.take_changes());
        changes
    }

    fn take_bucket_changes(&mut self) -> Vec<Change> {
        self.dirty_buckets.flush_last();
        let dirty_buckets = std::mem::take(&mut self.dirty_buckets.others);
        let mut changes = Vec::new();
        for (Reverse(bucket), dirty) in dirty_buckets.into_iter().rev() {
            let live = self.messages.live_bits(bucket);
            if dirty.has_changed(live) {
                let value = (live != 0).then(|| self.encode_bucket(bucket));
                changes.push(Change { key: stored::bucket_key(bucket), value });
            }
        }
        changes
    }

    /// All records, except those of side tables.
    pub(crate) fn records(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let buckets = self.messages.buckets();
        let mut records: Vec<_> =
            buckets.map(|bucket| (stored::bucket_key(bucket), self.encode_bucket(bucket))).collect();
        records.extend(self.attributes.records(|id| stored::message_key(Kind::Attributes, *id), record::encode));
        records.extend(self.positions.records(|id| stored::message_key(Kind::Position, *id), record::encode));
        records.extend(self.dedup.records());
        records.extend(self.payers.of_queues.records(|name| stored::name_key(Kind::Payer, name), record::encode));
        records.extend(self.id_offset.records(|()| stored::ID_OFFSET_KEY.to_vec(), record::encode));
        records.extend(self.declarations.records(|name| stored::name_key(Kind::Queue, name), record::encode));
        records.extend(self.marks.records());
        records
    }

    pub(crate) fn side_tables(&self) -> [&dyn Records; 15] {
        [
            &self.job_options,
            &self.large_headers,
            &self.queue_limits,
            self.profiles.table(),
            &self.in_transit,
            &self.excess,
            &self.excused,
            &self.topics,
            &self.losses,
            &self.task_defaults,
            &self.hidden,
            &self.consumers,
            &self.retentions,
            &self.erasures,
            &self.outages,
        ]
    }

    pub(crate) fn side_tables_mut(&mut self) -> [&mut dyn Records; 15] {
        [
            &mut self.job_options,
            &mut self.large_headers,
            &mut self.queue_limits,
            self.profiles.table_mut(),
            &mut self.in_transit,
            &mut self.excess,
            &mut self.excused,
            &mut self.topics,
            &mut self.losses,
            &mut self.task_defaults,
            &mut self.hidden,
            &mut self.consumers,
            &mut self.retentions,
            &mut self.erasures,
            &mut self.outages,
        ]
    }

    /// Whether any side table of feature level 3 has a row. Later levels are announced in the log.
    pub(crate) fn has_side_rows(&self) -> bool {
        !(self.job_options.is_empty()
            && self.large_headers.is_empty()
            && self.queue_limits.is_empty()
            && self.profiles.is_empty())
    }

    /// The value of a bucket's record.
    fn encode_bucket(&self, bucket: u64) -> Vec<u8> {
        let payers = self.payers.of_buckets.get(&bucket).cloned().unwrap_or_default();
        let mut record = StoredBucket { payers, ..StoredBucket::default() };
        // The slots of the queues in `record.queues`.
        let mut slots: Vec<Slot> = Vec::new();
        for id in ids_of(bucket, self.messages.live_bits(bucket)) {
            let message = &self.messages[id];
            let queue = &self.queues[message.slot];
            let name_position = slots.iter().position(|slot| *slot == message.slot).unwrap_or(slots.len());
            if name_position == slots.len() {
                slots.push(message.slot);
                record.queues.push(queue.name.to_string());
            }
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

    /// Restores one record of [`Store::records`].
    pub(crate) fn restore(&mut self, kind: Kind, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let is_new = match kind {
            Kind::Bucket => return self.restore_bucket(key, value),
            Kind::Dedup => return self.dedup.restore_unpacked(&mut self.ledger, key, value),
            Kind::DedupBucket => return self.dedup.restore_bucket(&mut self.ledger, key, value),
            Kind::Attributes => {
                let attributes = record::decode(key, value)?;
                self.attributes.restore(stored::message_id(key)?, attributes)
            }
            Kind::Position => {
                let id = stored::message_id(key)?;
                let position: Position = record::decode(key, value)?;
                if position.id != id {
                    return Err(BadRecord::new(key, "the position of another message"));
                }
                self.positions.restore(id, position)
            }
            Kind::IdOffset => {
                let offset: u64 = record::decode(key, value)?;
                if offset > ID_MAX || key != stored::ID_OFFSET_KEY {
                    return Err(BadRecord::new(key, "no distance of ids from log indexes"));
                }
                self.id_offset.restore((), offset)
            }
            Kind::Mark => self.marks.restore(&mut self.ledger, stored::queue_name(key)?, record::decode(key, value)?),
            Kind::Payer => {
                let name = stored::queue_name(key)?;
                let identity = record::decode(key, value)?;
                self.ledger.add(Table::Queues, &identity, 1);
                self.payers.of_queues.restore(name.into(), identity)
            }
            Kind::Queue => {
                let declaration: Declaration = record::decode(key, value)?;
                self.declarations.restore(stored::queue_name(key)?.into(), declaration)
            }
            Kind::Pass | Kind::Turn | Kind::Job => return Err(BadRecord::new(key, "no record of messages or queues")),
        };
        stored::check_is_new(key, is_new)
    }

    fn restore_bucket(&mut self, key: &[u8], value: &[u8]) -> Result<(), BadRecord> {
        let (bucket, record) = stored::decode_bucket(key, value)?;
        stored::check_is_new(key, self.messages.live_bits(bucket) == 0)?;
        for message in record.messages {
            let slot = self.queues.find_or_create(&record.queues[usize::from(message.queue)]);
            self.restore_message(stored::id_of(bucket, message.offset), slot, message);
        }
        if !self.restore_payers(bucket, record.payers) {
            return Err(BadRecord::new(key, "a payer of no message"));
        }
        Ok(())
    }

    fn restore_message(&mut self, id: Index, slot: Slot, stored: StoredMessage) {
        let bytes = stored.bytes;
        self.messages.insert(id, Message { digest: stored.digest(), enqueued_ms: stored.enqueued_ms, bytes, slot });
        self.gauges.bytes += u64::from(bytes);
        let queue = &mut self.queues[slot];
        queue.bytes += u64::from(bytes);
        let deadline_ms = stored.delivery.as_ref().and_then(|delivery| delivery.deadline_ms);
        let is_void = stored.delivery.as_ref().is_some_and(|delivery| delivery.is_void());
        match deadline_ms {
            Some(deadline_ms) if is_void => {
                self.timers.timeouts.insert(deadline_ms, id);
                queue.delayed.insert(id);
                self.gauges.delayed += 1;
            }
            Some(deadline_ms) => {
                self.timers.timeouts.insert(deadline_ms, id);
                queue.in_flight += 1;
                queue.in_flight_bytes += u64::from(bytes);
                self.gauges.in_flight += 1;
            }
            // `apply_restored_attributes` moves it later if it is scheduled or dead.
            None => {
                queue.ready.insert(id);
                self.gauges.ready.insert(id);
            }
        }
        let Some(delivery) = stored.delivery else { return };
        if delivery.is_retrying() {
            queue.retrying.insert(id);
        }
        if deadline_ms.is_none() && delivery.is_declined() {
            queue.declined.insert(id);
        }
        if delivery.suspicion() != Suspicion::None {
            // `apply_restored_settings` recognizes a queue with timed-out messages by its having features.
            queue.features.get_or_insert_default();
        }
        if let Some(mark) = delivery.attempt() {
            self.by_attempt.insert((slot, mark.attempt, id));
        }
        queue.deliveries.insert(id, delivery);
    }

    /// Moves a restored message to the state that its attributes tell. Returns its queue if the message needs that to
    /// have [`Features`].
    pub(crate) fn apply_restored_attributes(&mut self, id: Index) -> Result<Option<Slot>, BadRecord> {
        let bad = |why: &str| BadRecord { key: stored::message_key(Kind::Attributes, id), why: why.into() };
        let message = *self.messages.get(id).ok_or_else(|| bad("attributes of no message"))?;
        let queue = &mut self.queues[message.slot];
        let attributes = self.attributes.get(&id).expect("it was listed");
        let is_scheduled = attributes.due().is_some();
        let is_dead = attributes.details().dead.is_some();
        if is_scheduled || is_dead {
            let was_ready = queue.ready.remove(id) && self.gauges.ready.remove(id);
            queue.declined.remove(&id);
            if !was_ready || (is_scheduled && is_dead) {
                return Err(bad("a message in two states"));
            }
        }
        if let Some(due) = attributes.due() {
            self.timers.scheduled.insert(due, id);
            queue.delayed.insert(id);
            self.gauges.delayed += 1;
            if due.is_never() {
                self.blocked.add(message.slot, message.bytes);
            }
        }
        if let Some(dead) = &attributes.details().dead {
            queue.dead.insert(id);
            queue.deaths.insert((dead.since_ms, id));
            self.gauges.dead += 1;
        } else if let Some(expiry) = attributes.expiry() {
            // This includes messages whose time to live expired in flight. The timer skips those.
            self.timers.expiries.insert(expiry, id);
        }
        Ok(attributes.affects_order().then_some(message.slot))
    }

    /// Gives the restored queues their settings, and derives the sums. Returns the queues that need [`Features`].
    pub(crate) fn apply_restored_settings(&mut self) -> Result<Vec<Slot>, BadRecord> {
        let with_suspects = self.queues.iter().filter(|(_, queue)| queue.features.is_some());
        let mut with_features: Vec<Slot> = with_suspects.map(|(slot, _)| slot).collect();
        for (name, declaration) in self.declarations.iter() {
            let Declaration { policy, flow, overfull, .. } = declaration.clone();
            if overfull {
                self.timers.overfull.insert(Arc::clone(name));
            }
            let slot = self.queues.find_or_create(name);
            let limits = self.limits_of(name).unwrap_or_default();
            let is_topic = self.topics.find(|| name.to_string()).is_some();
            let features = Features { declared: true, is_topic, policy, limits, flow, ..Features::default() };
            self.queues[slot].features = Some(Box::new(features));
            with_features.push(slot);
        }
        for id in self.positions.keys() {
            let bad = || BadRecord::new(&stored::message_key(Kind::Position, *id), "the position of no message");
            with_features.push(self.messages.get(*id).ok_or_else(bad)?.slot);
        }
        self.apply_restored_transit()?;
        for (&id, _) in self.hidden.iter() {
            let bad = || BadRecord::new(&stored::message_key(Kind::Job, id), "the decline of no message");
            with_features.push(self.messages.get(id).ok_or_else(bad)?.slot);
        }
        self.profiles.rebuild();
        self.charge_restored_headers();
        Ok(with_features)
    }
}
