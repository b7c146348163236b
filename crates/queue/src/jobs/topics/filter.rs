//! Matches routing keys against filters. Both are words between dots. In a filter, `*` stands for one word, and `#`
//! for any number of words.

/// A message without a routing key has no words.
pub(super) fn matches(filter: &str, routing_key: &str) -> bool {
    let mut patterns = filter.split('.');
    let mut words = routing_key.split('.').skip(usize::from(routing_key.is_empty()));
    // Only the last `#` ever has to take more words, so the time is at most the product of both lengths.
    let mut after_last_hash = None;
    loop {
        let pattern = patterns.next();
        if pattern == Some("#") {
            after_last_hash = Some((patterns.clone(), words.clone()));
            continue;
        }
        match (pattern, words.next()) {
            (None, None) => return true,
            (Some(pattern), Some(word)) if pattern == "*" || pattern == word => {}
            _ => {
                let Some((rest_of_filter, rest_of_key)) = &mut after_last_hash else { return false };
                if rest_of_key.next().is_none() {
                    return false;
                }
                patterns = rest_of_filter.clone();
                words = rest_of_key.clone();
            }
        }
    }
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

    #[test]
    fn all_short_filters_and_keys_match_as_defined() {
        for filter in &sequences(&["a", "ab", "*", "#"], 4)[1..] {
            for key in sequences(&["a", "ab"], 4) {
                assert_eq!(
                    matches(&filter.join("."), &key.join(".")),
                    by_definition(filter, &key),
                    "{filter:?}, {key:?}"
                );
            }
        }
    }
}
