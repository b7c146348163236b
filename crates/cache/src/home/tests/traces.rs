//! The hit ratio of a full main memory, whose clients write what they miss.

use trine_base::ledger::Payer;
use trine_base::random::{Random, split_mix};
use trine_base::testing::short_or_full;
use trine_protocol::cache::{KeyWrite, Put, WriteKeys};

use super::*;
use crate::message::fingerprint;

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
        let mut scene = Self::new();
        scene.home.set_bounds(HELD as usize * 16, None);
        scene
    }

    /// Reads keys, writes those that are missing, and returns the number of hits.
    fn visit(&mut self, keys: impl Iterator<Item = String>) -> u64 {
        let (mut hits, mut missing) = (0, BTreeSet::new());
        for key in keys {
            let found = self.memory.summary(&key).is_some();
            self.uses.note(fingerprint(&key), found, self.memory.count());
            hits += u64::from(found);
            missing.extend((!found).then_some(key));
        }
        let writes = missing.into_iter().map(|key| KeyWrite::Put(Put { key, ..Put::default() })).collect();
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
        hits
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

    /// The hit ratio in the last two thirds of 300,000 reads by Zipf's law, of 100,000 keys from this one on.
    fn zipf(&mut self, first: u64, before_step: impl Fn(&mut Self, u64)) -> f64 {
        let (mut random, mut sum, mut hits) = (Random::new(1), 0, 0);
        let sums = Vec::from_iter((1..=10 * HELD).map(|rank| {
            sum += (1e9 * (rank as f64).powf(-0.9)) as u64;
            sum
        }));
        for step in 0..3_000 {
            before_step(self, step);
            let ranks = (0..STEP).map(|_| random.below(sum)).map(|drawn| sums.partition_point(|sum| *sum <= drawn));
            hits += self.visit(ranks.map(|rank| name(first + rank as u64))) * u64::from(step >= 1_000);
        }
        hits as f64 / (2_000 * STEP) as f64
    }
}

/// The short form of the next test.
#[test]
fn the_hit_ratio_beats_that_of_lru() {
    let ratio = Scene::of_traces().zipf(0, |_, _| ());
    assert!(ratio > 0.65, "{ratio:.3}");
}

/// An exact LRU hits 0.60, and 0.56 with scans.
#[test]
#[ignore = "simulation: replays over a million reads"]
fn the_hit_ratio_outlasts_scans_a_change_of_leader_and_a_change_of_the_popular_keys() {
    let mut scene = Scene::of_traces();
    let (plain, shifted) = (scene.zipf(0, |_, _| ()), scene.zipf(1 << 20, |_, _| ()));
    let scanned =
        Scene::of_traces().zipf(0, |scene, step| scene.scan(step << 20, if step % 500 == 499 { 15_000 } else { 0 }));
    let moved = Scene::of_traces().zipf(0, |scene, step| {
        if step == 1_500 {
            scene.change_leader();
        }
    });
    println!("plain {plain:.3}, other keys {shifted:.3}, scans {scanned:.3}, new leader {moved:.3}");
    assert!(plain > 0.65 && shifted > 0.62 && scanned > 0.64 && moved > plain - 0.005);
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
