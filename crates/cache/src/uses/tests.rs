use trine_primitives::testing::short_or_full;
use trine_protocol::codec;

use super::*;

fn key(mut number: u64) -> u64 {
    trine_primitives::random::split_mix(&mut number)
}

fn size(keys: usize) -> Size {
    Size { keys, evictable: keys }
}

fn count(uses: &Uses, number: u64) -> u8 {
    uses.class_and_count(key(number)).1
}

fn tell(leader: &mut Uses, follower: &mut Uses) {
    while leader.untold > 0 {
        leader.take_news().iter().for_each(|news| follower.hear(news));
    }
}

#[test]
fn a_follower_knows_the_hot_keys_among_many_also_after_its_restart() {
    let keys: u64 = short_or_full(200_000, 10_000_000);
    let (mut leader, mut follower, mut restarted) = <(Uses, Uses, Uses)>::default();
    for number in 0..keys {
        let what = if number % 10 == 0 { Use::Hit } else { Use::Miss };
        leader.note(key(number), what, size(number as usize));
    }
    tell(&mut leader, &mut follower);
    leader.tell_all();
    tell(&mut leader, &mut restarted);
    for uses in [&leader, &follower, &restarted] {
        let sample = |first| (first..keys).step_by(keys as usize / 10_000);
        let read = |first| sample(first).filter(|number| count(uses, *number) > UNREAD).count();
        assert!(read(0) > 9_990 && read(1) < 20, "{} hot keys and {} others of 10,000", read(0), read(1));
    }
}

#[test]
fn a_count_outlasts_a_table_that_shrinks() {
    let (mut leader, mut follower) = <(Uses, Uses)>::default();
    (0..2_000).for_each(|_| leader.note(key(1), Use::Hit, size(10_000)));
    (0..1_000).for_each(|_| leader.note(key(2), Use::Hit, size(0)));
    tell(&mut leader, &mut follower);
    assert_eq!(leader.buckets.len(), 2 * BUCKETS_MIN);
    assert!(count(&follower, 1) >= COUNT_MAX / 2);
}

#[test]
fn a_count_fades_whatever_the_traffic_is() {
    let uses_per_halving = (BUCKETS_MIN * KEYS_PER_BUCKET * USES_PER_HALVING) as u64;
    for what in [Use::Hit, Use::Miss, Use::Reported, Use::Update, Use::Put] {
        let (mut leader, mut follower) = <(Uses, Uses)>::default();
        (0..COUNT_MAX).for_each(|_| leader.note(key(0), Use::Hit, size(100)));
        (0..4 * uses_per_halving).for_each(|_| leader.note(key(1), what, size(100)));
        tell(&mut leader, &mut follower);
        let faded = if what == Use::Put { UNREAD + 1 } else { UNREAD };
        assert_eq!([count(&leader, 0), count(&follower, 0)], [faded; 2], "{what:?}");
    }
}

#[test]
fn an_age_does_not_wrap_around_and_a_put_resets_it() {
    let mut uses = Uses::default();
    uses.note(key(0), Use::Put, size(1));
    let oldest = Class::of(0, AGE_MAX);
    for tick in 0..600 {
        for _ in 0..uses.writes_per_tick(size(1)) {
            uses.note(key(1), Use::Update, size(1));
        }
        assert!(tick < AGE_MAX.into() || uses.class_and_count(key(0)).0 == oldest, "tick {tick}");
    }
    uses.note(key(0), Use::Put, size(1));
    assert_eq!(uses.class_and_count(key(0)), (Class::of(0, 0), UNREAD));
}

#[test]
fn news_survives_its_encoding() {
    let mut leader = Uses::default();
    (0..100).for_each(|_| leader.note(key(1), Use::Update, size(1)));
    let news = leader.take_news().expect("a count is new");
    assert!(!news.tallies.is_empty());
    assert_eq!(codec::decode("UsesNews", &codec::encode(&news)), Ok(news));
}
