//! Sorting, collecting and spawning with little machine code. This module is for Trine's own crates, and may change in
//! any release.
//!
//! The standard library compiles a whole sort for each closure that it is given, and for each `collect` into a B-tree.
//! That is about 8 kB of code and half a second of a release build each time. Use these functions unless the list is
//! sorted for every request or grows with the stored data.

use std::cmp::Ordering;
use std::pin::Pin;

/// Stable sorts that all share one compiled sort, of indices.
pub trait SharedSort<T> {
    /// Like [`slice::sort_by`].
    fn shared_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn shared_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.shared_sort_by(|one, other| key(one).cmp(&key(other)));
    }
}

impl<T> SharedSort<T> for [T] {
    fn shared_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        if self.len() > 1 {
            let sources = sorted_indices(self.len(), &|one, other| compare(&self[one], &self[other]));
            rearrange(sources, &mut |one, other| self.swap(one, other));
        }
    }
}

fn sorted_indices(length: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indices = Vec::from_iter(0..length);
    indices.sort_by(|one, other| compare(*one, *other));
    indices
}

/// Brings the item from `sources[i]` to `i`, by following each cycle of the permutation.
fn rearrange(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut at = start;
        loop {
            // An index that is its own source is done.
            let source = std::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            swap(at, source);
            at = source;
        }
    }
}

/// Collects into a B-tree without the sort that `collect` begins with.
pub trait CollectByInsert: Iterator + Sized {
    /// Like [`Iterator::collect`], but inserts the items one by one.
    fn collect_by_insert<C: Default + Extend<Self::Item>>(self) -> C {
        let mut collection = C::default();
        collection.extend(self);
        collection
    }
}

impl<I: Iterator> CollectByInsert for I {}

/// Boxes a future before it is spawned, because tokio compiles the code of a task several times for each type of future.
pub fn boxed<T>(future: impl Future<Output = T> + Send + 'static) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(future)
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn the_shared_sort_equals_the_stable_sort(keys in proptest::collection::vec(0..8_u8, 0..100)) {
            let mut expected = Vec::from_iter(keys.into_iter().enumerate());
            let mut sorted = expected.clone();
            expected.sort_by_key(|(_, key)| *key);
            sorted.shared_sort_by_key(|(_, key)| *key);
            assert_eq!(sorted, expected);
        }
    }
}
