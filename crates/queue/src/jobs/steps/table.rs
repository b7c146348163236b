//! Where the steps of a job are stored, so that the cost of a step does not grow with the steps before it.
//!
//! The first steps of a job are in its [`StepList`], and are searched one by one. Most jobs have no others. The *later*
//! steps are in pages, so that a checkpoint rewrites only what has changed, and have indexes. Below feature level 7
//! all steps are in the list.
//!
//! A step is *settled* once it has its result and no delivery waits for it. Otherwise it is *open*.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_protocol::queue::{SMALL_VALUE_BYTES_MAX, StepKind, StepState};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Steps;
use super::calls::CallKey;
use super::step::{Step, StepList};
use super::values::weight;
use crate::store::Store;
use crate::store::side_table::{Row, SideTable};

/// Steps in the list, and in each page.
const PAGE_STEPS: usize = 32;
/// So much of a value on disk stays in memory too, for lists of steps.
const PREVIEW_BYTES: usize = 48;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Page(Vec<Step>);

impl Row for Page {
    const LETTER: u8 = b'G';
}

/// What a job's steps have beyond their list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) later_steps: usize,
    /// The weight of their values on disk.
    pub(super) disk_bytes: usize,
}

/// The later steps of all jobs. Each has a number within its job, from 0.
#[derive(Clone, Debug, Default)]
pub(super) struct LaterSteps {
    pub(super) pages: SideTable<(Index, u32), Page>,
    /// The job, a hash of the kind and the name, and the number.
    by_name: BTreeSet<(Index, u32, u32)>,
    /// The same for the keys of the calls that the cluster watches.
    by_call: BTreeSet<(Index, u32, u32)>,
    open: BTreeSet<(Index, u32)>,
    extents: BTreeMap<Index, Extent>,
}

fn hash(kind: StepKind, name: &str) -> u32 {
    xxh3_64_with_seed(name.as_bytes(), kind as u64) as u32
}

fn call_key(id: Index, number: usize, step: &Step) -> Option<(Index, u32, u32)> {
    let key = &step.details.watched_key;
    (!key.is_empty()).then(|| (id, hash(StepKind::Call, key), number as u32))
}

fn page_key(id: Index, number: usize) -> (Index, u32) {
    (id, (number / PAGE_STEPS) as u32)
}

impl LaterSteps {
    fn get(&self, id: Index, number: usize) -> &Step {
        let Page(steps) = self.pages.get(&page_key(id, number)).expect("the job has this step");
        &steps[number % PAGE_STEPS]
    }

    fn of_job(&self, id: Index) -> impl Iterator<Item = &Step> {
        self.pages.range((id, 0)..=(id, u32::MAX)).flat_map(|(_, Page(steps))| steps)
    }

    /// The steps that an index has under a hash, with their numbers.
    fn matching<'a>(
        &'a self,
        index: &'a BTreeSet<(Index, u32, u32)>,
        id: Index,
        hash: u32,
    ) -> impl Iterator<Item = (usize, &'a Step)> {
        index
            .range((id, hash, 0)..=(id, hash, u32::MAX))
            .map(move |&(_, _, number)| (number as usize, self.get(id, number as usize)))
    }

    fn index(&mut self, id: Index, number: usize) {
        self.by_call.extend(call_key(id, number, self.get(id, number)));
        let step = self.get(id, number);
        let (name_hash, is_settled) = (hash(step.kind, &step.name), step.is_settled());
        self.by_name.insert((id, name_hash, number as u32));
        if is_settled {
            self.open.remove(&(id, number as u32));
        } else {
            self.open.insert((id, number as u32));
        }
    }
}

/// Reading.
impl Steps {
    pub(super) fn extent(&self, id: Index) -> Extent {
        self.later.extents.get(&id).copied().unwrap_or_default()
    }

    fn listed(&self, id: Index) -> &[Step] {
        self.by_job.get(&id).map_or(&[], |list| &list.steps)
    }

    pub(crate) fn count_of(&self, id: Index) -> usize {
        self.listed(id).len() + self.extent(id).later_steps
    }

    /// What a job's steps count in its limit.
    pub(super) fn bytes_of(&self, id: Index) -> usize {
        self.by_job.get(&id).map_or(0, |list| list.bytes) + self.extent(id).disk_bytes
    }

    pub(super) fn of_job(&self, id: Index) -> impl Iterator<Item = &Step> {
        self.listed(id).iter().chain(self.later.of_job(id))
    }

    /// The open steps of a job with their positions, and some settled ones.
    pub(super) fn open_steps(&self, id: Index) -> impl Iterator<Item = (usize, &Step)> {
        let listed = self.listed(id);
        let later = self.later.open.range((id, 0)..=(id, u32::MAX)).map(move |&(_, number)| {
            let number = number as usize;
            (listed.len() + number, self.later.get(id, number))
        });
        listed.iter().enumerate().chain(later)
    }

    /// The positions of the open steps that are wanted.
    pub(super) fn open_positions(&self, id: Index, is_wanted: impl Fn(&Step) -> bool) -> Vec<usize> {
        self.open_steps(id).filter(|(_, step)| is_wanted(step)).map(|(position, _)| position).collect()
    }

    /// The position of a step. Kind and name together identify it.
    pub(super) fn position(&self, id: Index, kind: StepKind, name: &str) -> Option<usize> {
        let is_it = |step: &Step| step.kind == kind && step.name == name;
        let listed = self.listed(id);
        let found = listed.iter().position(is_it);
        if found.is_some() || listed.len() < PAGE_STEPS {
            return found;
        }
        let mut later = self.later.matching(&self.later.by_name, id, hash(kind, name));
        later.find(|(_, step)| is_it(step)).map(|(number, _)| listed.len() + number)
    }

    /// The position of the step whose call the cluster watches under this unique key.
    pub(super) fn position_of_call(&self, id: Index, (_, key): &CallKey) -> Option<usize> {
        let listed = self.listed(id);
        let later = self.later.matching(&self.later.by_call, id, hash(StepKind::Call, key));
        let mut steps = listed.iter().enumerate().chain(later.map(|(number, step)| (listed.len() + number, step)));
        steps.find(|(_, step)| step.details.watched_key == *key).map(|(position, _)| position)
    }

    pub(super) fn find(&self, id: Index, kind: StepKind, name: &str) -> Option<&Step> {
        Some(self.step(id, self.position(id, kind, name)?))
    }

    pub(super) fn step(&self, id: Index, position: usize) -> &Step {
        let listed = self.listed(id);
        listed.get(position).unwrap_or_else(|| self.later.get(id, position - listed.len()))
    }
}

/// Changing. None of this looks at the limits.
impl Steps {
    pub(super) fn insert_list(&mut self, id: Index, list: StepList) {
        self.bytes += list.bytes;
        self.values.charge(&list.identity, self.extent(id).disk_bytes);
        self.by_job.insert(id, list);
    }

    /// Takes out the list of a job, so that its size or its payer can change.
    pub(super) fn take_list(&mut self, id: Index) -> Option<StepList> {
        let list = self.by_job.remove(&id)?;
        self.bytes -= list.bytes;
        self.values.refund(&list.identity, self.extent(id).disk_bytes);
        Some(list)
    }

    /// Changes a stored step, except for its kind and its name.
    pub(super) fn edit<T>(&mut self, id: Index, position: usize, change: impl FnOnce(&mut Step) -> T) -> T {
        let mut list = self.take_list(id).expect("the job has steps");
        let counted_change = |step: &mut Step| {
            list.bytes -= step.bytes();
            let result = change(step);
            list.bytes += step.bytes();
            result
        };
        let result = match position.checked_sub(list.steps.len()) {
            None => counted_change(&mut list.steps[position]),
            Some(number) => {
                if let Some(key) = call_key(id, number, self.later.get(id, number)) {
                    self.later.by_call.remove(&key);
                }
                let change_page = |Page(steps): &mut Page| counted_change(&mut steps[number % PAGE_STEPS]);
                let result = self.later.pages.update(&page_key(id, number), change_page);
                self.later.index(id, number);
                result.expect("the job has this step")
            }
        };
        self.insert_list(id, list);
        result
    }

    /// Adds a step to the list that was taken out of the table for this job.
    pub(super) fn push(&mut self, store: &Store, id: Index, list: &mut StepList, step: Step) {
        list.bytes += step.bytes();
        if let Some(value) = step.details.large {
            self.later.extents.entry(id).or_default().disk_bytes += weight(value);
        }
        let has_later_steps = self.extent(id).later_steps > 0;
        if !has_later_steps && (list.steps.len() < PAGE_STEPS || !store.rules.keeps_job_data) {
            return list.steps.push(step);
        }
        let extent = self.later.extents.entry(id).or_default();
        let number = extent.later_steps;
        extent.later_steps += 1;
        if number.is_multiple_of(PAGE_STEPS) {
            self.later.pages.insert(page_key(id, number), Page(vec![step]));
        } else {
            self.later.pages.update(&page_key(id, number), |Page(steps)| steps.push(step));
        }
        self.later.index(id, number);
    }

    /// Adds a step to a job that has its list, and returns its position.
    pub(super) fn add_unchecked(&mut self, store: &Store, id: Index, step: Step) -> usize {
        let position = self.count_of(id);
        let mut list = self.take_list(id).expect("the job has steps");
        self.push(store, id, &mut list, step);
        self.insert_list(id, list);
        self.move_to_disk(store, id, position);
        position
    }

    /// Moves the result of a step to disk if it is large.
    pub(super) fn move_to_disk(&mut self, store: &Store, id: Index, position: usize) {
        let step = self.step(id, position);
        if !store.rules.keeps_job_data || step.state != StepState::Done || step.value.len() <= SMALL_VALUE_BYTES_MAX {
            return;
        }
        let whole = self.edit(id, position, |step| {
            let preview = format!("{}…", &step.value[..step.value.floor_char_boundary(PREVIEW_BYTES)]);
            std::mem::replace(&mut step.value, preview)
        });
        let value = self.values.put(Bytes::from(whole));
        self.edit(id, position, |step| step.details.large = Some(value));
        let list = self.take_list(id).expect("the job has steps");
        self.later.extents.entry(id).or_default().disk_bytes += weight(value);
        self.insert_list(id, list);
    }

    /// Removes all steps of a job.
    pub(super) fn remove_steps(&mut self, id: Index) {
        let Some(list) = self.take_list(id) else { return };
        let Some(extent) = self.later.extents.remove(&id) else { return };
        let mut values = Vec::from_iter(list.steps.iter().filter_map(|step| step.details.large));
        for first in (0..extent.later_steps).step_by(PAGE_STEPS) {
            let Page(steps) = self.later.pages.remove(&page_key(id, first)).expect("the job has this page");
            for (number, step) in (first as u32..).zip(steps) {
                self.later.by_name.remove(&(id, hash(step.kind, &step.name), number));
                self.later.open.remove(&(id, number));
                if let Some(key) = call_key(id, number as usize, &step) {
                    self.later.by_call.remove(&key);
                }
                values.extend(step.details.large);
            }
        }
        values.into_iter().for_each(|value| self.values.release(value));
    }

    /// Derives the indexes and the sums from restored records.
    pub(super) fn rebuild_steps(&mut self) {
        for id in Vec::from_iter(self.by_job.iter().map(|(id, _)| *id)) {
            let extent = self.count_extent(id);
            (0..extent.later_steps).for_each(|number| self.later.index(id, number));
            for value in Vec::from_iter(self.of_job(id).filter_map(|step| step.details.large)) {
                self.values.restore(value);
            }
            if extent != Extent::default() {
                self.later.extents.insert(id, extent);
            }
            let list = self.by_job.get(&id).expect("it was listed");
            self.bytes += list.bytes;
            self.values.charge(&list.identity, extent.disk_bytes);
        }
    }

    fn count_extent(&self, id: Index) -> Extent {
        let disk_bytes = self.of_job(id).filter_map(|step| step.details.large).map(weight).sum();
        Extent { later_steps: self.later.of_job(id).count(), disk_bytes }
    }

    pub(super) fn check_table(&self, store: &Store) {
        let (mut bytes, mut later_steps, mut open_steps) = (0, 0, 0);
        let mut by_call = BTreeSet::new();
        for (&id, list) in self.by_job.iter() {
            assert!(store.is_live(id), "steps of no message");
            assert_eq!(list.bytes, StepList::count_bytes(self.of_job(id)), "steps of {id}");
            assert_eq!(self.extent(id), self.count_extent(id), "extent of {id}");
            bytes += list.bytes;
            for (number, step) in (0..).zip(self.later.of_job(id)) {
                assert!(self.later.by_name.contains(&(id, hash(step.kind, &step.name), number)), "step {}", step.name);
                assert_eq!(self.later.open.contains(&(id, number)), !step.is_settled(), "step {}", step.name);
                by_call.extend(call_key(id, number as usize, step));
                later_steps += 1;
                open_steps += usize::from(!step.is_settled());
            }
        }
        assert_eq!((self.bytes, self.later.by_name.len(), self.later.open.len()), (bytes, later_steps, open_steps));
        assert_eq!(self.later.by_call, by_call);
        assert!(self.later.pages.iter().all(|((id, _), _)| self.has(*id)), "a page of no job");
        assert!(self.later.extents.keys().all(|id| self.has(*id)), "an extent of no job");
    }
}
