//! Every pair of the settings and verbs of a queue, under seeded traffic, against a model of the promises.
//!
//! The settings and their values come from the protocol's table, so a new setting joins by itself. The first seed of a
//! pair has only the pair and what it needs to have an effect. Each other seed adds up to six features.
//! `TRINE_PAIR_SEEDS=n` runs more seeds.
//!
//! Partitions, schedules and transactions need more than one group's queues, and are the simulator's.

mod model;
mod run;
mod verbs;

use std::collections::{BTreeMap, BTreeSet};

use run::Run;
use trine_primitives::bugs::{self, Bug};
use trine_primitives::random::Random;
use trine_primitives::testing::short_or_full;
use trine_protocol::queue::{BackOff, Rate, SETTING_ROWS, Setting, TenantWeight};
use trine_protocol::table::{Kind, Row, Unit, Value};

/// The options of a send, and what consumers do. [`verbs::OF_OPERATORS`] has the other verbs.
const OF_CLIENTS: &str = "priority key tenant delay ttl dedup own_limits keep unique replace again join batch \
    receive nack poison reject time_out extend give_back snooze steps late_ack old_handle dead_to topic";

/// A feature has an effect only with one feature of each of these sets.
const NEEDS: &[(&str, &[&str])] = &[
    ("max_deliveries", &["nack poison time_out"]),
    ("own_limits", &["nack poison"]),
    ("back_off", &["nack poison"]),
    ("visibility_ms", &["time_out"]),
    ("late_ack", &["time_out"]),
    ("old_handle", &["time_out"]),
    ("overflow", &["messages_max bytes_max"]),
    ("expired", &["age_ms_max ttl"]),
    ("dedup_window_ms", &["dedup"]),
    ("ageing_ms", &["priority"]),
    ("key_in_flight_max", &["key"]),
    ("fair", &["tenant"]),
    ("weights", &["fair"]),
    ("limit_by", &["rate in_flight_max", "key", "tenant"]),
    ("burst", &["rate"]),
    ("again", &["unique replace"]),
    ("dead_ms_max", &["reject"]),
    ("dead_to", &["reject max_deliveries"]),
    ("redrive", &["reject max_deliveries"]),
    ("run", &["reject delay"]),
    ("move_back", &["dead_to"]),
    ("signal", &["steps"]),
];

fn features() -> Vec<&'static str> {
    let of_operators = verbs::OF_OPERATORS.iter().map(|(name, _)| *name);
    SETTING_ROWS.iter().map(|row| row.name).chain(OF_CLIENTS.split(' ')).chain(of_operators).collect()
}

/// A span that a run outlasts several times.
fn draw_ms(random: &mut Random) -> u64 {
    random.between(300, 3_000)
}

/// A value that a run reaches.
fn draw_setting(random: &mut Random, row: &Row) -> Setting {
    let value = match row.kind {
        Kind::Number { unit: Unit::Count, .. } => Value::Number(random.between(1, 5)),
        Kind::Number { unit: Unit::Bytes, .. } => Value::Number(random.between(25, 90)),
        Kind::Number { unit: Unit::Ms, .. } => Value::Number(draw_ms(random)),
        Kind::Flag => Value::Flag(true),
        Kind::Choice { words, .. } => Value::Choice(random.pick::<&str>(&words[1..])),
        Kind::BackOff => Value::BackOff(BackOff::Fixed { ms: draw_ms(random) as u32 / 2 }),
        Kind::Rate => Value::Rate(Rate { count: random.between(1, 6) as u32, per_ms: 1_000 }),
        Kind::Weights => Value::Weights(vec![TenantWeight { tenant: "a".into(), weight: random.between(2, 4) as u32 }]),
    };
    row.setting(value).expect("the value is of the row's kind")
}

fn draw_features(random: &mut Random, mut wanted: Vec<&'static str>) -> BTreeSet<&'static str> {
    let mut chosen = BTreeSet::new();
    while let Some(feature) = wanted.pop() {
        chosen.insert(feature);
        for set in NEEDS.iter().filter(|(name, _)| *name == feature).flat_map(|(_, sets)| *sets) {
            wanted.push(*random.pick(&Vec::from_iter(set.split(' '))));
        }
    }
    chosen
}

/// The broken promises, each with the story of its run.
fn failures(seeds: u64, stride: usize) -> impl Iterator<Item = (&'static str, String)> {
    let all = features();
    let count = all.len();
    let pairs = (0..count).flat_map(move |one| (one + 1..count).map(move |other| (one, other)));
    let cases = (0..seeds).flat_map(move |seed| pairs.clone().map(move |pair| (seed, pair)));
    (0..).zip(cases).step_by(stride).filter_map(move |(case, (seed, (one, other)))| {
        let mut random = Random::new(case);
        let others = (0..(seed * 2).min(6)).map(|_| *random.pick(&all));
        let wanted = others.chain([all[one], all[other]]).collect();
        let features = draw_features(&mut random, wanted);
        let promise = Run::new(random.clone(), &features, None).run().err()?;
        let mut again = Run::new(random, &features, Some(format!("case {case}, with {features:?}\n")));
        assert_eq!(again.run(), Err(promise), "a case is deterministic");
        Some((promise, again.story?))
    })
}

#[test]
fn every_pair_keeps_every_promise() {
    let seeds = std::env::var("TRINE_PAIR_SEEDS").map_or(3, |seeds| seeds.parse().expect("a number"));
    let mut broken: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    failures(seeds, short_or_full(23, 1)).for_each(|(promise, story)| broken.entry(promise).or_default().push(story));
    for (promise, stories) in &broken {
        let shortest = stories.iter().min_by_key(|story| story.len()).unwrap();
        println!("broken {} times: {promise}\n{shortest}", stories.len());
    }
    assert!(broken.is_empty(), "{:#?}", broken.keys());
}

#[test]
fn some_pair_finds_each_planted_bug() {
    let of_progress = [Bug::NewTenantsGoFirst, Bug::GiveBackCostsRate, Bug::MoveDropsLimits, Bug::RateOpensLate];
    let of_safety = [Bug::RateSavedUp, Bug::PausedDelivers, Bug::DeliveriesNotCounted, Bug::PriorityIgnored];
    for bug in of_progress.into_iter().chain(of_safety).take(short_or_full(1, usize::MAX)) {
        assert!(bugs::with(bug, || failures(3, 1).next()).is_some(), "{bug:?}");
    }
}
