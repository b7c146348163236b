//! Counts the tokens that the requests in a line require, so that a later request can tell whether it may pass them.

use std::collections::HashMap;

use crate::command::Request;
use crate::new_work::Follows;

/// How many requests require each token.
#[derive(Default)]
pub(super) struct RequiredTokens(HashMap<u64, usize>);

impl RequiredTokens {
    pub(super) fn add(&mut self, tokens: &[u64]) {
        tokens.iter().for_each(|token| *self.0.entry(*token).or_default() += 1);
    }

    pub(super) fn remove(&mut self, tokens: &[u64]) {
        for token in tokens {
            let count = self.0.get_mut(token).expect("the token was added");
            *count -= 1;
            if *count == 0 {
                self.0.remove(token);
            }
        }
    }

    /// The required tokens whose grants or deliveries this request may end or extend.
    #[inline]
    pub(super) fn named_by(&self, request: &Request) -> Vec<u64> {
        if self.0.is_empty() {
            return Vec::new();
        }
        match Follows::of(request) {
            Follows::Tokens(tokens) => tokens.into_iter().filter(|token| self.0.contains_key(token)).collect(),
            Follows::AnyToken => self.0.keys().copied().collect(),
            Follows::Nothing | Follows::Takes => Vec::new(),
        }
    }
}
