//! The one rule for a prefix that a person writes: a trailing star stands for any suffix.

use std::convert::Infallible;

/// The text without its trailing star.
pub fn start(text: &str) -> &str {
    text.strip_suffix('*').unwrap_or(text)
}

/// Checks a name or prefix in a permission or in `--queue-metrics`. Nobody would notice there that it matches nothing.
pub fn pattern(text: &str) -> Result<String, String> {
    if start(text).contains('*') {
        return Err(format!("'{text}' has a `*` before its end, where it has no meaning"));
    }
    Ok(text.to_owned())
}

/// Checks a prefix of `--evictable` or `--write-back`. A gap in a template must not select every key.
pub fn not_empty(text: &str) -> Result<String, String> {
    match text {
        "" => Err("the prefix is empty: write '*' for every key".to_owned()),
        text => Ok(text.to_owned()),
    }
}

/// Reads the prefix of a command that lists or removes. Any other star is part of the name.
pub fn argument(text: &str) -> Result<String, Infallible> {
    Ok(start(text).to_owned())
}
