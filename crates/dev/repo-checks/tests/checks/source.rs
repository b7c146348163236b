//! Rust as far as the rules need it: a lexer of forty lines that blanks out comments and literals.
//!
//! It knows no grammar, which costs the odd exotic construct (a macro that makes functions) and keeps the build free of a parser.

/// The text with comments, strings and characters turned into blanks; line breaks stay where they are.
pub(super) fn blank(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = bytes.to_vec();
    let mut at = 0;
    while at < bytes.len() {
        let end = literal_end(bytes, at);
        for byte in &mut out[at..end] {
            if *byte != b'\n' {
                *byte = b' ';
            }
        }
        at = end.max(at + 1);
    }
    String::from_utf8(out).expect("whole literals are blanked, so whole characters are")
}

/// Where the comment or literal that begins at `at` ends; `at` itself where none begins there.
pub(super) fn literal_end(bytes: &[u8], at: usize) -> usize {
    let rest = &bytes[at..];
    let word_before = at > 0 && (bytes[at - 1].is_ascii_alphanumeric() || bytes[at - 1] == b'_');
    if rest.starts_with(b"//") {
        return at + rest.iter().position(|b| *b == b'\n').unwrap_or(rest.len());
    }
    if rest.starts_with(b"/*") {
        return at + block_comment_length(rest);
    }
    let raw = rest.strip_prefix(b"r").or_else(|| rest.strip_prefix(b"br"));
    if let Some(raw) = raw.filter(|_| !word_before) {
        let hashes = raw.iter().take_while(|b| **b == b'#').count();
        if raw.get(hashes) == Some(&b'"') {
            let close = [b"\"".as_slice(), &b"#".repeat(hashes)].concat();
            let start = bytes.len() - raw.len() + hashes + 1;
            return find(bytes, start, &close).map_or(bytes.len(), |found| found + close.len());
        }
    }
    match rest[0] {
        b'"' => quoted_end(bytes, at, b'"'),
        // A lifetime has no second quote after one character; an escape always is a character.
        b'\'' if rest.get(1) == Some(&b'\\') => quoted_end(bytes, at, b'\''),
        b'\'' => {
            let width = std::str::from_utf8(&rest[1..rest.len().min(5)])
                .map_or_else(|error| error.valid_up_to(), str::len)
                .min(rest.len() - 1);
            let first = std::str::from_utf8(&rest[1..=width]).ok().and_then(|text| text.chars().next());
            match first {
                Some(c) if rest.get(1 + c.len_utf8()) == Some(&b'\'') => at + c.len_utf8() + 2,
                _ => at,
            }
        }
        _ => at,
    }
}

/// Bytes of the block comment that begins the slice; comments nest.
pub(super) fn block_comment_length(rest: &[u8]) -> usize {
    let (mut depth, mut at) = (0, 0);
    while at < rest.len() {
        match &rest[at..rest.len().min(at + 2)] {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            b"*/" if depth == 1 => return at + 2,
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
    }
    rest.len()
}

/// Where the quoted literal that begins at `at` ends, escapes heeded.
pub(super) fn quoted_end(bytes: &[u8], at: usize, quote: u8) -> usize {
    let mut at = at + 1;
    while at < bytes.len() {
        match bytes[at] {
            b'\\' => at += 2,
            byte if byte == quote => return at + 1,
            _ => at += 1,
        }
    }
    bytes.len()
}

pub(super) fn find(haystack: &[u8], from: usize, needle: &[u8]) -> Option<usize> {
    haystack[from..].windows(needle.len()).position(|window| window == needle).map(|found| found + from)
}

/// Line number of a byte, from 1.
pub(super) fn line_of(text: &str, at: usize) -> usize {
    text.as_bytes()[..at].iter().filter(|b| **b == b'\n').count() + 1
}

/// Where the block that the brace at `open` begins ends.
pub(super) fn block_end(code: &str, open: usize) -> usize {
    let mut depth = 0;
    for (at, byte) in code.bytes().enumerate().skip(open) {
        match byte {
            b'{' => depth += 1,
            b'}' if depth == 1 => return at,
            b'}' => depth -= 1,
            _ => {}
        }
    }
    code.len()
}

/// Every offset at which `word` occurs as a whole word (a suffix such as `::` is matched literally).
pub(super) fn words<'a>(code: &'a str, word: &'a str) -> impl Iterator<Item = usize> + 'a {
    let part = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    code.match_indices(word).map(|(at, _)| at).filter(move |at| {
        let before = at.checked_sub(1).map(|before| code.as_bytes()[before]);
        let after = code.as_bytes().get(at + word.len()).copied();
        let closed = !word.ends_with(|c: char| c.is_ascii_alphanumeric());
        !before.is_some_and(part) && (closed || !after.is_some_and(part))
    })
}

/// Blanked code without its `#[cfg(test)]` blocks.
pub(super) fn without_tests(code: &str) -> String {
    let mut out = code.to_owned();
    for (at, mark) in code.match_indices("#[cfg(test)]") {
        let after = at + mark.len();
        let Some(open) = code[after..].find(['{', ';']).map(|found| found + after) else { continue };
        if code.as_bytes()[open] == b'{' {
            let end = block_end(code, open);
            let blanks: String = code[at..end].chars().map(|c| if c == '\n' { '\n' } else { ' ' }).collect();
            out.replace_range(at..end, &blanks);
        }
    }
    out
}

/// The top-level module that a path belongs to, if it stands in the sources below `folder`.
pub(super) fn module_of<'a>(folder: &str, path: &'a str) -> Option<&'a str> {
    let first = path.strip_prefix(folder)?.split('/').next()?;
    Some(first.strip_suffix(".rs").unwrap_or(first))
}

/// Whether a file holds nothing but tests.
pub(super) fn is_test_file(path: &str) -> bool {
    path.starts_with("tests/")
        || path.contains("/tests/")
        || path.ends_with("/tests.rs")
        || path.ends_with("/testing.rs")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blanking_hides_literals_and_nothing_else() {
        let text = "let a = \"// {\"; // {\nlet b = '{'; let c: &'static str = r#\"\"{\"#; /* { /* { */ */ let d = b'\\''; let e = 'é'; }";
        let code = blank(text);
        assert!(!code.contains('{'), "{code}");
        assert!(
            code.contains("&'static str") && code.contains("let d") && code.contains("let e") && code.ends_with('}')
        );
        assert_eq!((code.len(), code.lines().count()), (text.len(), 2));
    }
}
