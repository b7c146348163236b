//! Maps, from feature level 7. A map is a join without a job: a step of any group waits for it as for a called job, and
//! gets the outcomes of its members in pages.
//!
//! ```text
//!   OpenMap --> members arrive, run and end --> complete --> the step has all pages --> gone
//! ```
//!
//! A dead member counts as finished, and may be redriven until the map is complete. From then on its outcome is fixed. If
//! its queue has a dead-letter queue, it leaves the map as it dies, so that it can move there.
//!
//! A map takes the room for all its members when it opens. Otherwise many half-sent maps could fill the group, and wait
//! for each other for ever.
//!
//! With a limit, the members beyond it are blocked. The end of another member only makes the map due, and the next entry
//! unblocks the first of them.

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_primitives::ledger::{Fill, Identity, Ledger, Table};
use trine_primitives::refusal::invalid;
use trine_protocol::limits::{STEPS_BYTES_MAX, VALUE_BYTES_MAX};
use trine_protocol::phrases::NO_RESULT;
use trine_protocol::queue::{JobState, Join, MapOpened, OnCancelled, OnDead, OpenMap};
use trine_protocol::{Error, ErrorCode};

use super::{JOIN_MEMBERS_PER_GROUP_MAX, JoinRow, Joins, MemberRow, Phase, members_from};
use crate::jobs::event::{Effect, Effects, JobEvent};
use crate::jobs::steps::STEP_BYTES_MAX;
use crate::jobs::steps::calls::{CallKey, dead_call};
use crate::jobs::tombstones::describe_end;
use crate::request::transfer::{CallState, Work};
use crate::store::Store;
use crate::store::job_options::MemberKey;
use crate::store::side_table::Row;

/// A map without unfinished members is dropped after this time. Only the loss of its caller in a restore leaves one.
const UNCOLLECTED_MS: u64 = 365 * 86_400_000;
/// What a map counts beside its outcomes.
const OVERHEAD_BYTES: usize = 512;
/// The reason of a failure is cut to this length, so that the failures of all members fit into a job's steps.
const REASON_BYTES_MAX: usize = 300;
/// A page takes no further outcome beyond this size.
const PAGE_BYTES_MAX: usize = VALUE_BYTES_MAX / 4;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MapRow {
    /// The queue of its members, and the key of its step.
    call: CallKey,
    /// See [`OpenMap::at_once`].
    at_once: u32,
    is_detached: bool,
    /// Its caller has left, so it takes no more members and keeps no outcomes.
    is_abandoned: bool,
    /// The bytes of its outcomes. Beyond what a job's steps can hold, no further one is kept.
    bytes: usize,
    /// The log time at which it needs attention, as [`Joins::update_map`] has found.
    due_ms: Option<u64>,
    /// The number of its members that wait for their turn.
    blocked: u32,
    identity: Identity,
}

impl Row for MapRow {
    const LETTER: u8 = b'a';
    const TABLES: &[Table] = &[Table::StepBytes];

    fn due_ms(&self) -> Option<u64> {
        self.due_ms
    }

    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn amount(&self, _: Table) -> usize {
        OVERHEAD_BYTES + self.bytes.min(STEPS_BYTES_MAX)
    }
}

/// What a map knows of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Item {
    /// It may run, or has no outcome that is kept.
    #[default]
    Plain,
    /// It waits for its turn.
    Blocked,
    Result(String),
    /// Why it has no result.
    Failure(String),
    /// It has done its work, but its result cannot be stored.
    Unstored,
}

impl Item {
    pub(super) fn is_plain(&self) -> bool {
        *self == Self::Plain
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Result(text) | Self::Failure(text) => text.len(),
            Self::Plain | Self::Blocked | Self::Unstored => 0,
        }
    }

    fn failure(why: &str) -> Self {
        Self::Failure(why[..why.floor_char_boundary(REASON_BYTES_MAX)].to_owned())
    }
}

impl MemberRow {
    /// Its outcome as a page has it. None if no step can store it.
    fn outcome(&self) -> Option<String> {
        match &self.item {
            Item::Result(json) if !json.is_empty() => {
                serde_json::from_str::<IgnoredAny>(json).is_ok().then(|| format!("[{json}]"))
            }
            Item::Failure(why) => {
                serde_json::to_string(&format!("job {} of queue '{}' {NO_RESULT}{why}", self.id, self.queue)).ok()
            }
            Item::Unstored => None,
            Item::Result(_) | Item::Plain | Item::Blocked => Some("[null]".to_owned()),
        }
    }
}

/// Reading.
impl Joins {
    /// The map of a call.
    pub(crate) fn map_of(&self, call: &CallKey) -> Option<Index> {
        self.maps_by_call.get(call).copied()
    }

    /// The queue of a map's members. None if the id is not that of a map.
    pub(crate) fn queue_of_map(&self, id: Index) -> Option<&str> {
        self.maps.get(&id).map(|map| map.call.0.as_str())
    }

    pub(crate) fn has_map_in(&self, queue: &str) -> bool {
        self.maps_by_call.range((queue.to_owned(), String::new())..).next().is_some_and(|((name, _), _)| name == queue)
    }

    pub(crate) fn is_detached_map(&self, id: Index) -> bool {
        self.maps.get(&id).is_some_and(|map| map.is_detached)
    }

    /// Whether more members may come, or may yet change their outcomes.
    pub(crate) fn is_open_map(&self, id: Index) -> bool {
        self.phase(id) == Some(Phase::Mapping)
    }

    /// Whether a new member of a join would have to wait for its turn.
    pub(crate) fn would_block(&self, id: Index) -> bool {
        let Some(map) = self.maps.get(&id).filter(|map| map.at_once > 0) else { return false };
        map.blocked > 0 || self.counts(id).is_some_and(|counts| counts.unfinished >= map.at_once)
    }

    /// Whether a new member of a map may take the room of a dead one in a full queue. Nobody else might ever make room.
    pub(crate) fn has_room_of_dead(&self, store: &Store, id: Index) -> bool {
        let Some(queue) = self.queue_of_map(id).and_then(|name| store.queues.get(name)) else { return false };
        let counts = self.counts(id).expect("a map is a join");
        counts.unfinished < counts.dead && u64::from(counts.unfinished) < queue.policy().messages_max.max(1)
    }

    /// Whether a member of a map waits for its turn.
    pub(crate) fn is_blocked_member(&self, store: &Store, id: Index) -> bool {
        super::member_key(store, id).is_some_and(|key| self.blocked.contains(&key))
    }

    /// Whether a job is a member of a map whose outcomes are fixed.
    pub(crate) fn has_fixed_outcome(&self, store: &Store, id: Index) -> bool {
        let is_over = |key: MemberKey| self.members.contains(&key) && !self.is_open_map(key.join);
        store.link_of(id).is_mapped && super::member_key(store, id).is_some_and(is_over)
    }

    /// What a caller learns of its map, which includes the outcomes from a position on once all are known.
    pub(crate) fn state_of_map(&self, id: Index, from: Option<u32>) -> CallState {
        let map = self.maps.get(&id).expect("the map was found");
        let counts = self.counts(id).expect("a map is a join");
        // A step waits for its map only once it has sent all members. So a restore has taken some back.
        if counts.sent < counts.members {
            return CallState::Lost(describe_end(JobState::Gone).to_owned());
        }
        if self.is_open_map(id) {
            return CallState::Unfinished;
        }
        let too_large = CallState::Done { value: None, cached_as: None };
        let Some(from) = from.filter(|_| map.bytes <= STEPS_BYTES_MAX) else { return too_large };
        let (mut outcomes, mut bytes) = (Vec::new(), 0);
        for (key, member) in self.members.range(members_from(id, from)) {
            let Some(outcome) = member.outcome() else { return too_large };
            bytes += outcome.len() + 1;
            if bytes > PAGE_BYTES_MAX && !outcomes.is_empty() {
                return CallState::Outcomes { from, list: format!("[{}]", outcomes.join(",")), next: Some(key.index) };
            }
            outcomes.push(outcome);
        }
        CallState::Outcomes { from, list: format!("[{}]", outcomes.join(",")), next: None }
    }

    /// Whether a job leaves its map when it dies.
    pub(crate) fn leaves_when_dead(&self, store: &Store, id: Index) -> bool {
        super::member_key(store, id).is_some_and(|key| self.is_open_map(key.join))
            && store.has_dead_letter_queue(store.slot_of(id))
    }

    /// The key of a map's step. None if the id is not that of a map.
    pub(crate) fn key_of_map(&self, id: Index) -> Option<&str> {
        self.maps.get(&id).map(|map| map.call.1.as_str())
    }

    /// Who pays for a map, and the number of its members that have yet to come.
    fn unsent_of(&self, id: Index) -> Option<(Identity, usize)> {
        let counts = self.counts(id)?;
        Some((self.maps.get(&id)?.identity.clone(), (counts.members - counts.sent) as usize))
    }

    /// Checks that the group and the payer have room for all members of a new map.
    fn check_room_for_members(&self, store: &Store, items: usize) -> Result<(), Error> {
        let (payer, fill) = (store.ledger.payer(), self.members_fill());
        self.members.ledger.check_for(payer, fill, items)?;
        let own_unsent = self.unsent_ledger.of(Table::JoinMembers, payer.identity());
        let of_others = Fill { used: fill.used - own_unsent, ..fill };
        let meets_quota = self.members.ledger.check_for(payer, of_others, items + own_unsent as usize).is_ok();
        // Its members may have maps of their own, so it leaves as much room as it takes.
        if meets_quota && fill.used as usize + 2 * items <= JOIN_MEMBERS_PER_GROUP_MAX {
            return Ok(());
        }
        Err(Error::new(ErrorCode::QueueFull, "other maps and joins fill the limit or quota of join_members"))
    }

    fn maps_fill(&self) -> Fill {
        Table::StepBytes.at(self.map_bytes, STEP_BYTES_MAX)
    }
}

/// Changing.
impl Joins {
    /// Adds a map under this id, unless its call has one.
    pub(crate) fn open_map(&mut self, store: &Store, id: Index, open: &OpenMap) -> Result<MapOpened, Error> {
        let call = (open.queue.clone(), open.key.clone());
        if let Some(id) = self.map_of(&call) {
            return self.reopen_map(store, id, open.items);
        }
        self.maps.ledger.check_for(store.ledger.payer(), self.maps_fill(), OVERHEAD_BYTES).map_err(|_| {
            Error::new(ErrorCode::QueueFull, "the outcomes of other maps fill the limit or quota of step_bytes")
        })?;
        self.check_room_for_members(store, open.items as usize)?;
        let rule = Join { members: open.items, on_dead: OnDead::Count, on_cancelled: OnCancelled::Count, open_ms: 0 };
        self.add_join(store, id, rule, None);
        self.joins.update(&id, |join| join.phase = Phase::Mapping);
        self.maps_by_call.insert(call.clone(), id);
        self.insert_map(
            id,
            MapRow {
                call,
                at_once: open.at_once,
                is_detached: open.is_detached,
                is_abandoned: false,
                bytes: 0,
                due_ms: Some(store.time.now.log_ms + UNCOLLECTED_MS),
                blocked: 0,
                identity: store.ledger.identity(),
            },
        );
        self.take_room(id);
        Ok(MapOpened { id, next: 0, idle_ms: 0 })
    }

    fn reopen_map(&self, store: &Store, id: Index, items: u32) -> Result<MapOpened, Error> {
        let JoinRow { counts, heard_ms, .. } = self.joins.get(&id).expect("a map is a join");
        if counts.members != items {
            let why = format!(
                "the map has {items} items, and has begun with {}: compute the items in a step, so that they are the \
                same in every run",
                counts.members
            );
            return Err(invalid(why));
        }
        let has_gap = self.members.range(members_from(id, counts.sent)).next().is_some();
        let mut places = self.members.range(members_from(id, 0)).map(|(key, _)| key.index);
        let gap = if has_gap { (0..).find(|place| places.next() != Some(*place)) } else { None };
        let idle_ms = store.time.now.log_ms.saturating_sub(*heard_ms);
        Ok(MapOpened { id, next: gap.unwrap_or(counts.sent), idle_ms })
    }

    /// Counts the members of a map that have yet to come.
    fn take_room(&mut self, id: Index) {
        let (identity, unsent) = self.unsent_of(id).expect("it is a map");
        self.unsent += unsent;
        self.unsent_ledger.add(Table::JoinMembers, &identity, unsent);
    }

    /// Gives back the room that a map has taken for members that have yet to come, or for at most so many of them.
    pub(super) fn release_room(&mut self, id: Index, members_max: usize) {
        if let Some((identity, unsent)) = self.unsent_of(id) {
            self.unsent -= unsent.min(members_max);
            self.unsent_ledger.remove(Table::JoinMembers, &identity, unsent.min(members_max));
        }
    }

    fn insert_map(&mut self, id: Index, map: MapRow) {
        self.map_bytes += map.amount(Table::StepBytes);
        self.maps.insert(id, map);
    }

    fn take_map(&mut self, id: Index) -> Option<MapRow> {
        let map = self.maps.remove(&id)?;
        self.map_bytes -= map.amount(Table::StepBytes);
        Some(map)
    }

    /// Changes what a map knows of a member.
    pub(super) fn set_item(&mut self, key: MemberKey, mut item: Item) {
        let Some(mut map) = self.take_map(key.join) else { return };
        map.blocked -= u32::from(self.blocked.remove(&key));
        if item == Item::Blocked {
            self.blocked.insert(key);
            map.blocked += 1;
        } else if map.is_abandoned {
            item = Item::Plain;
        }
        // Once the outcomes are too large, they stay so.
        let has_room = map.bytes <= STEPS_BYTES_MAX;
        if has_room {
            map.bytes += item.bytes();
        } else if item != Item::Blocked {
            item = Item::Plain;
        }
        let old = self.members.update(&key, |member| std::mem::replace(&mut member.item, item));
        if has_room && map.bytes <= STEPS_BYTES_MAX {
            map.bytes -= old.map_or(0, |old| old.bytes());
        }
        self.insert_map(key.join, map);
    }

    /// Keeps the result of a job that is about to be acknowledged. Returns false unless it was sent by a map.
    pub(crate) fn keep_result(&mut self, store: &Store, id: Index, value: &[u8]) -> bool {
        let Some(key) = super::member_key(store, id).filter(|_| store.link_of(id).is_mapped) else { return false };
        if self.is_open_map(key.join) {
            let text = str::from_utf8(value).ok().filter(|text| text.len() <= VALUE_BYTES_MAX);
            self.set_item(key, text.map_or(Item::Unstored, |text| Item::Result(text.to_owned())));
        }
        true
    }

    /// Notes what has happened to a member of an open map, after the counts have changed for it.
    pub(super) fn member_of_map_changed(&mut self, store: &Store, key: MemberKey, event: JobEvent) -> Effects {
        let member = self.members.get(&key).expect("an open map has its members");
        let (id, has_result) = (member.id, matches!(member.item, Item::Result(_) | Item::Unstored));
        let has_limit = self.maps.get(&key.join).is_some_and(|map| map.at_once > 0);
        match event {
            JobEvent::Died { in_join } => {
                let item =
                    if let CallState::Dead(why) = dead_call(store, id) { Item::failure(&why) } else { Item::Unstored };
                self.set_item(key, item);
                if !in_join {
                    self.members.update(&key, |member| member.end = JobState::Dead);
                    self.joins.update(&key.join, |join| join.counts.dead -= 1);
                }
            }
            JobEvent::Revived => self.set_item(key, if has_limit { Item::Blocked } else { Item::Plain }),
            JobEvent::RunNow { .. } if self.blocked.contains(&key) => self.set_item(key, Item::Plain),
            // A dead member that is purged keeps the reason of its death.
            JobEvent::Left { end, was_dead: false } if end != JobState::Done => {
                self.set_item(key, Item::failure(describe_end(end)));
            }
            // A late acknowledgement can finish a member that is dead, or that was redriven and waits for its turn.
            JobEvent::Left { end: JobState::Done, .. } if !has_result => self.set_item(key, Item::Plain),
            JobEvent::Left { .. }
            | JobEvent::RunNow { .. }
            | JobEvent::Delivered
            | JobEvent::DeliveryUnused { .. }
            | JobEvent::Requeued => {}
        }
        self.update_map(store, key.join)
    }

    /// Completes an open map, or sets when it next needs attention. Call this after any change of it.
    pub(super) fn update_map(&mut self, store: &Store, id: Index) -> Effects {
        let (Some(map), Some(join)) = (self.maps.get(&id), self.joins.get(&id)) else { return Effects::new() };
        let is_complete = join.is_complete();
        let has_free_turn = map.blocked > 0 && join.counts.unfinished - map.blocked < map.at_once;
        let due_ms = if has_free_turn || (is_complete && map.is_abandoned) {
            Some(0)
        } else {
            (join.counts.unfinished == 0).then(|| store.time.now.log_ms + UNCOLLECTED_MS)
        };
        // A caller in this group need not wait for its next poll.
        let wake = is_complete.then(|| Effect::Wake(Work::Calls { queue: map.call.0.clone() }));
        if due_ms != map.due_ms {
            self.maps.update(&id, |map| map.due_ms = due_ms);
        }
        if is_complete {
            self.joins.update(&id, |join| join.phase = Phase::Released);
        }
        wake.into_iter().collect()
    }

    /// Gives a member of the first map that is due its turn, or else drops that map.
    pub(super) fn expire_map(&mut self, store: &Store) -> Effects {
        let Some(id) = self.maps.first_due(store.time.now.log_ms) else { return Effects::new() };
        let Some(&key) = self.blocked.range(members_from(id, 0)).next() else {
            return self.drop_map(id, Phase::Gone);
        };
        self.set_item(key, Item::Plain);
        self.update_map(store, id);
        let member = self.members.get(&key).expect("a blocked member has its row").id;
        vec![Effect::RestartAge(member), Effect::EndDelay(member)]
    }

    /// Ends a map whose caller has all outcomes, or has finished without them.
    pub(crate) fn release_map(&mut self, id: Index) -> Effects {
        if self.is_open_map(id) { Effects::new() } else { self.drop_map(id, Phase::Gone) }
    }

    /// Ends a map whose caller has left undone. One that is detached lets the members that it has finish.
    pub(crate) fn cancel_map(&mut self, store: &Store, id: Index) -> Effects {
        if !self.is_detached_map(id) {
            return self.drop_map(id, Phase::Cancelling);
        }
        self.release_room(id, usize::MAX);
        self.maps.update(&id, |map| map.is_abandoned = true);
        self.joins.update(&id, |join: &mut JoinRow| {
            join.rule.members = join.counts.sent;
            join.counts.members = join.counts.sent;
        });
        self.update_map(store, id)
    }

    /// Whether a map may get further members.
    pub(crate) fn takes_members(&self, id: Index) -> bool {
        self.maps.get(&id).is_some_and(|map| !map.is_abandoned)
    }

    /// Leaves only the rows of a map's members, which the next entries remove.
    fn drop_map(&mut self, id: Index, phase: Phase) -> Effects {
        self.release_room(id, usize::MAX);
        let Some(map) = self.take_map(id) else { return Effects::new() };
        self.maps_by_call.remove(&map.call);
        self.joins.update(&id, |join| join.phase = phase);
        // A stalled worker must not open it again.
        vec![Effect::RetireCall { call: map.call, id }]
    }

    pub(super) fn rebuild_maps(&mut self) {
        self.maps_by_call = self.maps.iter().map(|(id, map)| (map.call.clone(), *id)).collect();
        self.map_bytes = self.maps.iter().map(|(_, map)| map.amount(Table::StepBytes)).sum();
        (self.unsent, self.unsent_ledger) = (0, Ledger::default());
        for id in Vec::from_iter(self.maps_by_call.values().copied()) {
            self.take_room(id);
        }
        self.blocked = self.members.iter().filter(|(_, it)| it.item == Item::Blocked).map(|(key, _)| *key).collect();
    }

    pub(super) fn check_maps(&self, store: &Store) {
        let mut recount = self.clone();
        recount.rebuild_maps();
        assert_eq!((&self.maps_by_call, self.map_bytes), (&recount.maps_by_call, recount.map_bytes), "maps");
        assert_eq!(self.blocked, recount.blocked, "blocked members");
        assert_eq!((self.unsent, &self.unsent_ledger), (recount.unsent, &recount.unsent_ledger), "unsent members");
        for (&id, map) in self.maps.iter() {
            assert!(matches!(self.phase(id), Some(Phase::Mapping | Phase::Released)), "map {id} has no join");
            let blocked = || self.blocked.range(members_from(id, 0));
            assert_eq!(blocked().count(), map.blocked as usize, "blocked members of map {id}");
            assert!(blocked().all(|key| self.members.get(key).is_some_and(|it| store.is_blocked(it.id))), "map {id}");
        }
    }
}
