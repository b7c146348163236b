//! The hit ratio of a full main memory. `loadgen/hit_ratio.py` plays the same six traces on real nodes.

use std::collections::BTreeMap;

use trine_primitives::ledger::Payer;
use trine_primitives::random::{Random, split_mix};
use trine_primitives::testing::short_or_full;
use trine_protocol::cache::{KeyWrite, Put, WriteKeys};

use super::*;
use crate::MutationKind;
use crate::message::fingerprint;
use crate::uses::Use;

/// Keys that main memory holds.
const HELD: u64 = 10_000;
/// Reads between two writes.
const STEP: u64 = 100;

/// Sixteen bytes that say nothing about the number.
fn name(mut number: u64) -> String {
    format!("{:016x}", split_mix(&mut number))
}

impl Scene {
    fn of_traces() -> Self {
        Self::with_room(HELD)
    }

    fn with_room(keys: u64) -> Self {
        let mut scene = Self::new();
        scene.home.set_bounds(keys as usize * 16, None);
        scene
    }

    fn note(&mut self, key: &str, what: Use) {
        self.act(self.leader(), |_, turn| turn.note_use(fingerprint(key), what));
    }

    /// A read that reaches the home. Returns whether it has found a value.
    fn read(&mut self, key: &str) -> bool {
        let found = self.memory.summary(key).is_some();
        self.note(key, if found { Use::Hit } else { Use::Miss });
        found
    }

    /// Reads keys, writes those that are missing, and returns the number of hits.
    fn visit(&mut self, keys: impl Iterator<Item = String>) -> u64 {
        let (found, missing): (Vec<_>, Vec<_>) = keys.partition(|key| self.read(key));
        self.store(missing.into_iter().collect());
        found.len() as u64
    }

    /// Writes evictable values in one batch.
    fn store(&mut self, keys: BTreeSet<String>) {
        if keys.is_empty() {
            return;
        }
        let writes = keys.into_iter().map(|key| KeyWrite::Put(Put { key, ..Put::default() })).collect();
        let (id, request) = (WriteId { session: 1, sequence: 1 }, WriteKeys { writes, atomic: false, evictable: true });
        let leader = self.leader();
        let mut steps =
            vec![self.act(leader, |home, turn| home.take_batch(turn, id, home.node, Payer::default(), request))];
        while let Some(out) = steps.pop() {
            for (id, batch) in out.batches {
                self.index += 1;
                let at = At { index: self.index, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
                assert_eq!(self.memory.write_batch(at, &batch, |_| Ok(())).unwrap().failed, []);
                steps.push(self.act(leader, |home, turn| home.batch_ended(turn, id, None)));
            }
            let results = Vec::from_iter(out.propose.iter().map(|it| (it, Committed::Applied(self.apply(it)))));
            if !results.is_empty() {
                steps.push(self.act(leader, |home, turn| home.all_committed(turn, results)));
            } else if steps.is_empty() && !self.home.batches.rests() {
                steps.push(self.act(leader, Home::tick));
            }
        }
    }

    fn scan(&mut self, first: u64, keys: u64) {
        for first in (first..first + keys).step_by(STEP as usize) {
            self.visit((first..first + STEP).map(name));
        }
    }

    /// A node leads that has heard only what a restarted follower hears.
    fn change_leader(&mut self) {
        let mut old = std::mem::take(&mut self.uses);
        old.tell_all();
        std::iter::from_fn(|| old.take_news()).for_each(|news| self.uses.hear(&news));
        self.home = Home::new(self.home.node, self.home.term + 1, self.home.config.clone(), self.now_us);
    }
}

/// One round trip of a client.
enum Step {
    Write(Vec<u64>),
    Read(Vec<u64>),
    /// Reads keys, and writes those that are missing.
    ReadAndFill(Vec<u64>),
    /// The same, for keys that never come again. Its misses do not count.
    Scan(Vec<u64>),
    ChangeLeader,
}

/// Makes traces for a cache with room for so many values. No two traces share a key.
struct Traces {
    room: u64,
    random: Random,
    keys_used: u64,
}

impl Traces {
    fn new() -> Self {
        Self { room: short_or_full(2_000, 20_000), random: Random::new(1), keys_used: 0 }
    }

    /// The number of steps in which a client reads 18 times as many keys as the cache holds.
    fn steps(&self) -> u64 {
        18 * self.room / STEP
    }

    /// The first of so many new keys.
    fn new_keys(&mut self, count: u64) -> u64 {
        self.keys_used += count;
        self.keys_used - count
    }

    fn uniform(&mut self, first: u64, keys: u64) -> Step {
        Step::ReadAndFill((0..STEP).map(|_| first + self.random.below(keys)).collect())
    }

    fn zipf(&mut self) -> Vec<Step> {
        let first = self.new_keys(10 * self.room);
        let mut total = 0;
        let sums = Vec::from_iter((1..=10 * self.room).map(|rank| {
            total += (1e9 * (rank as f64).powf(-0.9)) as u64;
            total
        }));
        let steps = self.steps();
        let mut draw = || {
            let drawn = self.random.below(total);
            first + sums.partition_point(|sum| *sum <= drawn) as u64
        };
        (0..steps).map(|_| Step::ReadAndFill((0..STEP).map(|_| draw()).collect())).collect()
    }

    /// Adds four scans, each half as large again as the cache.
    fn with_scans(&mut self, plain: Vec<Step>) -> Vec<Step> {
        let steps_between = plain.len() / 5;
        let mut trace = Vec::new();
        for (number, step) in plain.into_iter().enumerate() {
            if number > 0 && number % steps_between == 0 {
                for _ in 0..self.room * 3 / 2 / STEP {
                    let first = self.new_keys(STEP);
                    trace.push(Step::Scan((first..first + STEP).collect()));
                }
            }
            trace.push(step);
        }
        trace
    }

    /// Each value is read once, after so many more were written. With `hot` keys, half of the reads are theirs.
    fn read_once(&mut self, waiting: u64, hot: u64) -> Vec<Step> {
        let first_hot = self.new_keys(hot);
        let first = self.keys_used;
        let mut trace = Vec::new();
        for _ in 0..self.steps() / 2 {
            let newest = self.new_keys(STEP);
            trace.push(Step::Write((newest..newest + STEP).collect()));
            if newest >= first + waiting {
                trace.push(Step::Read((newest - waiting..newest - waiting + STEP).collect()));
            }
            if hot > 0 {
                trace.push(self.uniform(first_hot, hot));
            }
        }
        trace
    }

    /// The hot keys fill 70% of the cache, and are replaced five times.
    fn moving_hot_set(&mut self) -> Vec<Step> {
        let (hot, mut trace) = (self.room * 7 / 10, Vec::new());
        for _ in 0..6 {
            let first = self.new_keys(hot);
            trace.extend((0..self.steps() / 6).map(|_| self.uniform(first, hot)));
        }
        trace
    }

    /// A loop over a quarter more keys than the cache holds.
    fn large_loop(&mut self) -> Vec<Step> {
        let keys = self.room * 5 / 4;
        let first = self.new_keys(keys);
        let step = |step| Step::ReadAndFill((0..STEP).map(|at| first + (step * STEP + at) % keys).collect());
        (0..self.steps()).map(step).collect()
    }

    /// Asserts that the home comes within 0.03 of the better of an exact LRU and an exact LFU, if it has played
    /// `before` first.
    fn check(&self, before: &[Step], trace: &[Step]) -> f64 {
        let mut group = Group::new(self.room);
        hit_ratio(&mut group, before);
        let ratio = hit_ratio(&mut group, trace);
        let [lru, lfu] = [false, true].map(|by_count| hit_ratio(&mut Exact::new(self.room, by_count), trace));
        println!("{ratio:.3}, LRU {lru:.3}, LFU {lfu:.3}");
        assert!(ratio > lru.max(lfu) - 0.03, "{ratio:.3}, LRU {lru:.3}, LFU {lfu:.3}");
        ratio
    }
}

trait Cache {
    fn get(&mut self, key: u64) -> bool;
    fn put(&mut self, keys: &[u64]);
    fn change_leader(&mut self) {}
}

/// The hit ratio in the last two thirds of a trace.
fn hit_ratio(cache: &mut impl Cache, trace: &[Step]) -> f64 {
    let (mut reads, mut misses) = (0, 0);
    for (number, step) in trace.iter().enumerate() {
        match step {
            Step::Write(keys) => cache.put(keys),
            Step::ChangeLeader => cache.change_leader(),
            Step::Read(keys) | Step::ReadAndFill(keys) | Step::Scan(keys) => {
                let missing = Vec::from_iter(keys.iter().copied().filter(|key| !cache.get(*key)));
                if !matches!(step, Step::Read(_)) {
                    cache.put(&missing);
                }
                if number >= trace.len() / 3 && !matches!(step, Step::Scan(_)) {
                    reads += keys.len();
                    misses += missing.len();
                }
            }
        }
    }
    1.0 - misses as f64 / reads.max(1) as f64
}

/// A home, and a node that keeps a copy of each value that it reads. The home hears of hits on those copies late, and
/// once for each copy.
struct Group {
    scene: Scene,
    copies: BTreeSet<u64>,
    unreported: BTreeSet<u64>,
    reads: u64,
    reads_per_report: u64,
}

impl Group {
    fn new(room: u64) -> Self {
        // Eviction keeps 3/64 of the bound free on average.
        let scene = Scene::with_room(room * 64 / 61);
        Self { scene, copies: BTreeSet::new(), unreported: BTreeSet::new(), reads: 0, reads_per_report: room / 2 }
    }
}

impl Cache for Group {
    fn get(&mut self, key: u64) -> bool {
        self.reads += 1;
        if self.reads.is_multiple_of(self.reads_per_report) {
            for key in std::mem::take(&mut self.unreported) {
                self.scene.note(&name(key), Use::Reported);
            }
        }
        let text = name(key);
        if self.copies.contains(&key) && self.scene.memory.summary(&text).is_some() {
            self.unreported.insert(key);
            return true;
        }
        self.copies.insert(key);
        self.scene.read(&text)
    }

    fn put(&mut self, keys: &[u64]) {
        for key in keys {
            self.copies.remove(key);
            self.unreported.remove(key);
        }
        self.scene.store(keys.iter().copied().map(name).collect());
    }

    fn change_leader(&mut self) {
        self.copies.clear();
        self.unreported.clear();
        self.scene.change_leader();
    }
}

/// An exact LRU, or an exact LFU that evicts the least recently used among equals.
#[derive(Default)]
struct Exact {
    room: usize,
    by_count: bool,
    time: u64,
    ranks: BTreeMap<u64, ExactRank>,
    order: BTreeMap<ExactRank, u64>,
}

/// The count, which is always 0 in an LRU, and the time of the last use.
type ExactRank = (u64, u64);

impl Exact {
    fn new(room: u64, by_count: bool) -> Self {
        Self { room: room as usize, by_count, ..Self::default() }
    }

    fn insert(&mut self, key: u64, count: u64) {
        self.time += 1;
        let rank = (if self.by_count { count } else { 0 }, self.time);
        self.ranks.insert(key, rank);
        self.order.insert(rank, key);
    }
}

impl Cache for Exact {
    fn get(&mut self, key: u64) -> bool {
        let Some(rank) = self.ranks.remove(&key) else { return false };
        self.order.remove(&rank);
        self.insert(key, rank.0 + 1);
        true
    }

    fn put(&mut self, keys: &[u64]) {
        for key in keys {
            if self.ranks.contains_key(key) {
                continue;
            }
            if self.ranks.len() == self.room
                && let Some((_, victim)) = self.order.pop_first()
            {
                self.ranks.remove(&victim);
            }
            self.insert(*key, 0);
        }
    }
}

#[test]
fn popular_keys_stay() {
    let mut traces = Traces::new();
    let trace = traces.zipf();
    traces.check(&[], &trace);
}

#[test]
fn popular_keys_stay_through_scans() {
    let mut traces = Traces::new();
    let plain = traces.zipf();
    let trace = traces.with_scans(plain);
    traces.check(&[], &trace);
}

#[test]
fn a_value_that_is_read_once_stays_until_then() {
    let mut traces = Traces::new();
    for percent_waiting in [10, 25, 75] {
        let waiting = traces.room * percent_waiting / 100;
        let (first, second) = (traces.read_once(waiting, 0), traces.read_once(waiting, 0));
        // The leader learns from misses how long a value has to wait, so a new one loses some values.
        let cold_ratio = traces.check(&[], &first);
        let cold_ratio_min = short_or_full(0.95, 0.88);
        assert!(cold_ratio > cold_ratio_min, "{cold_ratio:.3} after a cold start with {percent_waiting}% waiting");
        let ratio = traces.check(&first, &second);
        assert!(ratio > 0.9, "{ratio:.3} with {percent_waiting}% waiting");
    }
}

#[test]
fn a_value_that_is_read_once_stays_until_then_beside_hot_keys() {
    let mut traces = Traces::new();
    let trace = traces.read_once(traces.room / 4, traces.room / 4);
    traces.check(&[], &trace);
}

#[test]
fn a_new_hot_set_replaces_the_old_one() {
    let mut traces = Traces::new();
    let trace = traces.moving_hot_set();
    traces.check(&[], &trace);
}

#[test]
fn most_of_a_loop_stays_that_is_larger_than_the_cache() {
    let mut traces = Traces::new();
    let trace = traces.large_loop();
    let ratio = hit_ratio(&mut Group::new(traces.room), &trace);
    // An exact LRU or LFU hits nothing. No policy hits more than 0.8, and Redis's LFU hits 0.69.
    assert!(ratio > 0.66, "{ratio:.3}");
}

#[test]
fn eviction_follows_a_change_of_the_workload() {
    let mut traces = Traces::new();
    let (zipf, read_once) = (traces.zipf(), traces.read_once(traces.room / 4, 0));
    traces.check(&zipf, &read_once);
    traces.check(&read_once, &zipf);
}

#[test]
fn a_new_leader_evicts_as_the_old_one_did() {
    let mut traces = Traces::new();
    for mut trace in [traces.zipf(), traces.read_once(traces.room / 4, 0)] {
        let undisturbed = hit_ratio(&mut Group::new(traces.room), &trace);
        trace.insert(trace.len() / 2, Step::ChangeLeader);
        let ratio = hit_ratio(&mut Group::new(traces.room), &trace);
        assert!(ratio > undisturbed - 0.01, "{ratio:.3} instead of {undisturbed:.3}");
    }
}

#[test]
fn a_key_that_is_only_added_to_or_given_a_time_to_live_stays() {
    const ROOM: u64 = 3_900;
    for (update, others_are_read) in [(MutationKind::Add(1), true), (MutationKind::SetTtl(60_000), false)] {
        let mut scene = Scene::with_room(ROOM);
        scene.memory.set_evictable(&[String::new()]);
        let tag = scene.registers(1).expect("a lease");
        let write = |scene: &mut Scene, number, mutation| {
            let mutation = Mutation { through: true, ..mutation };
            scene.says(operations::write(tag, number, number, mutation, false), true);
        };
        write(&mut scene, 1, Mutation::put("0".into()));
        for step in 0..short_or_full(200, 2_000) {
            if step % 10 == 0 {
                assert!(scene.memory.summary("k").is_some(), "{update:?}: evicted before step {step}");
                write(&mut scene, step + 2, Mutation::of(update.clone()));
            }
            scene.store((step * STEP..(step + 1) * STEP).map(name).collect());
            if others_are_read && step >= 10 {
                ((step - 10) * STEP..(step - 9) * STEP).for_each(|key| _ = scene.read(&name(key)));
            }
        }
    }
}

#[test]
fn a_scan_pushes_out_nothing_that_is_read_under_any_leader() {
    let mut scene = Scene::of_traces();
    // They sort before all others, so the first samples of a new leader have nothing else.
    let sessions = || (0..HELD * 3 / 4).map(|number| format!("-{number:015}"));
    scene.visit(sessions());
    scene.visit(sessions());
    for round in 0..short_or_full(2, 8) {
        assert_eq!(scene.visit(sessions()), HELD * 3 / 4, "round {round}");
        scene.change_leader();
        scene.scan(round << 20, 2 * HELD);
    }
}

#[test]
fn a_new_value_lasts_until_its_first_read_among_values_that_are_all_hot() {
    let mut scene = Scene::of_traces();
    (0..4).for_each(|_| scene.scan(0, HELD * 9 / 10));
    for first in (HELD..3 * HELD).step_by(STEP as usize) {
        scene.scan(first, 2 * STEP);
        assert_eq!(scene.visit((first..first + STEP).map(name)), STEP);
    }
}
