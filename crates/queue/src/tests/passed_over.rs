//! The bound on being passed over, as `docs/reference/queues.md` states it, under seeded traffic.
//!
//! Tenants appear once, have weights, are held and stand in two priorities. Consumers fail, snooze and time out, and at
//! some messages always. Each run begins below level 4, and one of its two replicas restarts again and again.

use std::collections::{BTreeMap, BTreeSet};

use trine_primitives::ids::{At, Index};
use trine_primitives::random::Random;
use trine_primitives::testing::short_or_full;
use trine_protocol::queue::{
    AckMany, Declare, Dequeue, Enqueue, EnqueueOptions, Hold, LimitBy, Nack, Policy, Receipt, Snooze, TenantWeight,
};

use super::SwitchRules;
use super::disk::Disk;
use crate::scheduling::order::DELIVERIES_IN_PLACE_MAX;
use crate::{Answer, Command, State};

const QUEUE: &str = "q";
const WEIGHTS: [(&str, u32); 2] = [("heavy", 7), ("double", 2)];

/// A priority, and a tenant if the queue is fair.
type Share = (u8, String);

fn weight(tenant: &str) -> u32 {
    WEIGHTS.iter().find(|(name, _)| *name == tenant).map_or(1, |(_, weight)| *weight)
}

struct Run {
    random: Random,
    fair: bool,
    /// The first one restarts.
    replicas: [State; 2],
    disk: Disk,
    at: At,
    live: BTreeMap<Index, (Share, EnqueueOptions)>,
    /// For each ready message without a key: how often each other one of its share may still go before it.
    in_line: BTreeMap<Index, BTreeMap<Index, u32>>,
    /// For each share that waits for its turn: how often each other tenant may still go before it.
    in_turn: BTreeMap<Share, BTreeMap<String, u32>>,
}

impl Run {
    fn new(seed: u64, fair: bool) -> Self {
        let at = At { index: 0, log_ms: 0, elapsed_ms: 0, generation: 0, token_floor: 0 };
        let (replicas, disk, live, in_line, in_turn) = Default::default();
        let mut run = Self { random: Random::new(seed), fair, replicas, disk, at, live, in_line, in_turn };
        let weights = WEIGHTS.map(|(tenant, weight)| TenantWeight { tenant: tenant.into(), weight }).into();
        let policy = Policy { fair, weights, visibility_ms: 20, key_in_flight_max: 2, ..Policy::default() };
        run.apply(&Command::Declare(Declare { queue: QUEUE.into(), policy }));
        run
    }

    fn set_below_level_4(&mut self, below_level_4: bool) {
        self.replicas.iter_mut().for_each(|state| state.set_below_level_4(below_level_4));
    }

    fn apply(&mut self, command: &Command) -> Answer {
        self.at.index += 1;
        for state in &mut self.replicas {
            state.expire(self.at.log_ms, 0);
        }
        self.watch();
        let [one, other] = self.replicas.each_mut().map(|state| state.apply(self.at, command).unwrap());
        assert_eq!(one, other, "two replicas answer {command:?}");
        one
    }

    /// Starts to count for whoever has begun to wait, and stops for a tenant that is held.
    fn watch(&mut self) {
        let state = &self.replicas[0];
        let Some(slot) = state.engine.store.queues.find(QUEUE) else { return };
        let has_turn = |tenant: &str| !state.engine.jobs.is_tenant_blocked(&state.engine.store.queues[slot], tenant);
        self.in_turn.retain(|(_, tenant), _| has_turn(tenant));
        for id in state.engine.store.queues[slot].ready.iter().filter(|id| self.live[id].1.key.is_empty()) {
            let share = &self.live[&id].0;
            let peers = self.live.iter().filter(|(_, (of, _))| of == share);
            self.in_line.entry(id).or_insert_with(|| peers.map(|(id, _)| (*id, DELIVERIES_IN_PLACE_MAX)).collect());
            if has_turn(&share.1) && !self.in_turn.contains_key(share) {
                let present = self.live.values().filter(|(of, _)| of.0 == share.0).map(|(of, _)| of.1.as_str());
                let rivals: BTreeSet<&str> = present.chain(WEIGHTS.map(|(name, _)| name)).collect();
                let turns = |rival: &str| (rival.to_owned(), weight(rival).div_ceil(weight(&share.1)) + 1);
                self.in_turn.insert(share.clone(), rivals.into_iter().map(turns).collect());
            }
        }
    }

    /// Counts a delivery against all that it has passed.
    fn delivered(&mut self, id: Index) -> Result<(), String> {
        let share = &self.live[&id].0;
        let spend = |left: Option<&mut u32>| left.filter(|left| **left > 0).map(|left| *left -= 1);
        self.in_line.remove(&id);
        self.in_turn.remove(share);
        for (waiting, left) in self.in_line.iter_mut().filter(|(waiting, _)| self.live[*waiting].0 == *share) {
            spend(left.get_mut(&id)).ok_or_else(|| format!("message {id} passes message {waiting}"))?;
        }
        for (waiting, left) in self.in_turn.iter_mut().filter(|(waiting, _)| waiting.0 == share.0) {
            spend(left.get_mut(&share.1)).ok_or_else(|| format!("tenant {share:?} passes tenant {waiting:?}"))?;
        }
        Ok(())
    }

    fn send(&mut self) {
        let once = format!("customer{}", self.random.any());
        let tenant = (*self.random.pick(&["", "acme", "zulu", "heavy", "double", &once, &once, &once])).to_owned();
        let key = if self.random.chance(200) { tenant.clone() } else { String::new() };
        let options = EnqueueOptions { priority: self.random.chance(250).into(), tenant, key, ..Default::default() };
        let enqueue = Enqueue { queue: QUEUE.into(), options: Some(Box::new(options.clone())), ..Enqueue::default() };
        self.apply(&Command::Enqueue(enqueue));
        let share = (options.priority, if self.fair { options.tenant.clone() } else { String::new() });
        self.live.insert(self.at.index, (share, options));
    }

    fn work(&mut self, fails: bool) -> Result<(), String> {
        let queue = QUEUE.to_owned();
        let answer = self.apply(&Command::Dequeue(Dequeue { queue: queue.clone(), ..Dequeue::default() }));
        let Answer::Delivered(taken) = answer else { unreachable!("a dequeue delivers") };
        let Some(receipt) = taken.first().map(|one| Receipt { id: one.id, token: one.token }) else { return Ok(()) };
        let checked = self.delivered(receipt.id);
        let is_poison = receipt.id % 23 == 0 && self.live[&receipt.id].0.0 == 0;
        let delay_ms = *self.random.pick(&[0, 0, 15]);
        match self.random.below(if is_poison { 3 } else { 12 }) {
            0 if fails => {}
            1 if fails => {
                self.apply(&Command::Nack(Nack { queue, receipt, delay_ms: Some(delay_ms), ..Nack::default() }));
            }
            2 if fails => {
                self.apply(&Command::Snooze(Snooze { queue, receipt, delay_ms: delay_ms.into(), hold: false }));
            }
            _ => {
                self.apply(&Command::AckMany(AckMany { queue, receipts: vec![receipt], if_token: None }));
                self.live.remove(&receipt.id);
            }
        }
        checked
    }

    fn step(&mut self, fails: bool) -> Result<(), String> {
        self.at.log_ms += self.random.below(3);
        match self.random.below(40) {
            0 => {
                let state = &mut self.replicas[0];
                self.disk.checkpoint(state);
                let rules = state.engine.store.rules;
                *state = self.disk.restore(state.engine.store.capacity);
                state.set_rules(rules);
                self.replicas.iter().for_each(State::check_invariants);
                assert_eq!(self.replicas[0].records(), self.replicas[1].records());
            }
            1 if self.fair => {
                let subject = (*self.random.pick(&["acme", "heavy"])).to_owned();
                self.apply(&Command::Hold(Hold { queue: QUEUE.into(), by: LimitBy::Tenant, subject, for_ms: 25 }));
            }
            ..20 if self.live.len() < 25 => self.send(),
            _ => return self.work(fails),
        }
        Ok(())
    }
}

fn run(seed: u64, fair: bool, fails: bool, below_level_4: bool) -> Result<(), String> {
    let mut run = Run::new(seed, fair);
    run.set_below_level_4(true);
    (0..12).for_each(|_| run.send());
    (0..50).for_each(|_| drop(run.step(fails)));
    run.set_below_level_4(below_level_4);
    run.in_line.clear();
    run.in_turn.clear();
    (0..400).try_for_each(|_| run.step(fails))
}

#[test]
fn no_message_is_passed_over_beyond_the_bound() {
    for seed in 0..short_or_full(10, 40) {
        assert_eq!(run(seed, seed % 4 > 0, seed % 5 > 0, false), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_rules_below_level_4_break_both_parts_of_the_bound() {
    for (fair, fails, culprit) in [(true, false, "tenant"), (false, true, "message")] {
        let broken = (0..10).find_map(|seed| run(seed, fair, fails, true).err());
        assert!(broken.as_ref().is_some_and(|why| why.starts_with(culprit)), "{broken:?}");
    }
}
