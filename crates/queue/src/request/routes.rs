//! Matches routing keys against filters. Both are words between dots. In a filter, `*` stands for one word, and `#`
//! for any number of words.
//!
//! A filter is read once for all keys of a batch. Each of its words then takes one step on a set of bits, which has all
//! positions in the key where the filter may have got to. So nothing backtracks, whatever the length of the key.

use std::collections::BTreeMap;

use trine_protocol::limits::ROUTING_KEY_BYTES_MAX;

/// A set of positions of words. A key of nothing but dots has one word more than it has bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Positions {
    low: u128,
    high: u128,
}

const _: () = assert!(ROUTING_KEY_BYTES_MAX < 256);

impl Positions {
    const NONE: Self = Self { low: 0, high: 0 };

    fn insert(&mut self, position: usize) {
        let half = if position < 128 { &mut self.low } else { &mut self.high };
        *half |= 1 << (position % 128);
    }

    fn and(self, other: Self) -> Self {
        Self { low: self.low & other.low, high: self.high & other.high }
    }

    /// The position after each of these.
    fn next(self) -> Self {
        Self { low: self.low << 1, high: (self.high << 1) | (self.low >> 127) }
    }

    /// The first of these, and all later positions.
    fn and_later(self) -> Self {
        let fill = |bits: u128| bits | bits.wrapping_neg();
        Self { low: fill(self.low), high: if self.low == 0 { fill(self.high) } else { u128::MAX } }
    }
}

/// The words of the keys are numbered from 1. These two numbers stand for the wildcards.
const STAR: u32 = 0;
const HASH: u32 = u32::MAX;

/// One routing key, prepared for matching.
struct Key<'a> {
    /// For the number of each word, the positions at which it matches.
    positions_of: &'a [Positions],
    /// The position of its last word; none if it has no words.
    last: Positions,
}

impl Key<'_> {
    fn matches(&self, filter: &[u32]) -> bool {
        // Where the last word of the filter has matched, and where the next one may.
        let mut matched = Positions::NONE;
        let mut open = Positions { low: 1, high: 0 };
        for &word in filter {
            if word == HASH {
                open = open.and_later();
                continue;
            }
            matched = open.and(self.positions_of[word as usize]);
            if matched == Positions::NONE {
                return false;
            }
            open = matched.next();
        }
        filter.last() == Some(&HASH) || matched.and(self.last) != Positions::NONE
    }
}

/// A message without a routing key has no words. Neither has a key above the limit, which only an adopted one can have.
fn words_of(key: &str) -> impl Iterator<Item = &str> {
    let has_words = (1..=ROUTING_KEY_BYTES_MAX).contains(&key.len());
    key.split('.').take_while(move |_| has_words)
}

/// Most messages have no key. On processors with AVX-512, `memcmp` takes very long for empty strings, which point to
/// no memory.
fn unless_empty(key: &str) -> Option<&str> {
    (!key.is_empty()).then_some(key)
}

/// The subscriptions that want each routing key of some messages.
#[derive(Debug, Default)]
pub(crate) struct Routes<'k>(BTreeMap<Option<&'k str>, Vec<u64>>);

impl<'k> Routes<'k> {
    /// Takes each subscription's id with its filters. One without filters wants every key.
    pub(crate) fn find(
        keys: &mut dyn Iterator<Item = &'k str>,
        subscriptions: &mut dyn Iterator<Item = (u64, &[String])>,
    ) -> Self {
        let mut routes = BTreeMap::new();
        for key in keys {
            routes.insert(unless_empty(key), Vec::new());
        }
        let mut numbers = BTreeMap::new();
        for word in routes.keys().flatten().flat_map(|key| words_of(key)) {
            let next = numbers.len() as u32 + 1;
            numbers.entry(word).or_insert(next);
        }
        let filters = number_filters(subscriptions, &numbers);

        let mut positions_of = vec![Positions::NONE; numbers.len() + 1];
        for (key, ids) in &mut routes {
            positions_of.fill(Positions::NONE);
            let mut last = Positions::NONE;
            for (position, word) in words_of(key.unwrap_or_default()).enumerate() {
                positions_of[STAR as usize].insert(position);
                positions_of[numbers[word] as usize].insert(position);
                last = Positions::NONE;
                last.insert(position);
            }
            let key = Key { positions_of: &positions_of, last };
            for (id, filter) in &filters {
                if ids.last() != Some(id) && filter.as_ref().is_none_or(|filter| key.matches(filter)) {
                    ids.push(*id);
                }
            }
        }
        Self(routes)
    }

    /// None if the key was not among those given to [`Routes::find`].
    pub(crate) fn of(&self, key: &'k str) -> Option<&[u64]> {
        self.0.get(&unless_empty(key)).map(Vec::as_slice)
    }
}

/// Each filter as numbers, or None for a subscription without filters. Leaves out a filter with a word that no key has.
fn number_filters(
    subscriptions: &mut dyn Iterator<Item = (u64, &[String])>,
    numbers: &BTreeMap<&str, u32>,
) -> Vec<(u64, Option<Vec<u32>>)> {
    let number_of = |word| match word {
        "*" => Some(STAR),
        "#" => Some(HASH),
        word => numbers.get(word).copied(),
    };
    let mut numbered = Vec::new();
    let mut words = Vec::new();
    for (id, filters) in subscriptions {
        if filters.is_empty() {
            numbered.push((id, None));
        }
        for filter in filters {
            words.clear();
            let is_complete =
                filter.split('.').all(|word| number_of(word).inspect(|number| words.push(*number)).is_some());
            if is_complete {
                numbered.push((id, Some(words.clone())));
            }
        }
    }
    numbered
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_definition(filter: &[&str], key: &[&str]) -> bool {
        match filter {
            [] => key.is_empty(),
            ["#", rest @ ..] => (0..=key.len()).any(|taken| by_definition(rest, &key[taken..])),
            [first, rest @ ..] => {
                key.first().is_some_and(|word| ["*", word].contains(first)) && by_definition(rest, &key[1..])
            }
        }
    }

    fn sequences(words: &[&'static str], length: usize) -> Vec<Vec<&'static str>> {
        let shorter = if length == 0 { Vec::new() } else { sequences(words, length - 1) };
        let longer = shorter.iter().flat_map(|rest| words.iter().map(move |word| [&[*word], &rest[..]].concat()));
        [Vec::new()].into_iter().chain(longer).collect()
    }

    /// Matches all keys as one batch, against one subscription for each filter.
    fn check_all(filters: &[Vec<&str>], keys: &[Vec<&str>]) {
        let filter_texts = Vec::from_iter(filters.iter().map(|filter| [filter.join(".")]));
        let key_texts = Vec::from_iter(keys.iter().map(|key| key.join(".")));
        let mut subscriptions = (0..).zip(filter_texts.iter().map(|filter| &filter[..]));
        let routes = Routes::find(&mut key_texts.iter().map(String::as_str), &mut subscriptions);
        for (key, text) in keys.iter().zip(&key_texts) {
            let matching = (0..).zip(filters).filter(|(_, filter)| by_definition(filter, key));
            assert_eq!(routes.of(text).unwrap(), Vec::from_iter(matching.map(|(id, _)| id)), "{text}");
        }
    }

    #[test]
    fn all_short_filters_and_keys_match_as_defined() {
        let mut keys = sequences(&["a", "ab", "", "*"], 4);
        keys.retain(|key| *key != [""]);
        check_all(&sequences(&["a", "ab", "", "*", "#"], 4)[1..], &keys);
    }

    #[test]
    fn the_longest_keys_match_as_defined() {
        let with_a_at = |position, words| Vec::from_iter((0..words).map(|at| if at == position { "a" } else { "" }));
        let mut keys = vec![vec![""; 256], vec!["a"; 128]];
        keys.extend([0, 126, 127, 128, 129, 253, 254].map(|position| with_a_at(position, 255)));
        let mut filters = sequences(&["a", "", "*", "#"], 3)[1..].to_vec();
        filters.extend(keys.clone());
        check_all(&filters, &keys);
    }
}
