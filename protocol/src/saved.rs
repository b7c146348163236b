//! Reads text as editors, shells and HTTP clients encode it. This module is for Trine's own crates, and may change in
//! any release.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};

/// Why bytes are no text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotText {
    UnknownCharset,
    /// They fit this encoding only for so many characters.
    Malformed {
        encoding: &'static str,
        characters: usize,
    },
}

/// Bytes as text. Their encoding is that of their byte order mark, or else the declared charset, or else UTF-8.
///
/// # Errors
/// If the charset is unknown, or the bytes do not fit the encoding.
pub fn text<'a>(bytes: &'a [u8], charset: Option<&str>) -> Result<Cow<'a, str>, NotText> {
    let marked = Encoding::for_bom(bytes).map(|(encoding, _)| encoding);
    let encoding = marked.or_else(|| charset.map_or(Some(UTF_8), encoding_named)).ok_or(NotText::UnknownCharset)?;
    let (text, is_malformed) = encoding.decode_with_bom_removal(bytes);
    if is_malformed {
        let characters = text.chars().take_while(|letter| *letter != char::REPLACEMENT_CHARACTER).count();
        return Err(NotText::Malformed { encoding: encoding.name(), characters });
    }
    Ok(text)
}

/// Python spells some names with a hyphen more than the web does, such as `latin-1`.
fn encoding_named(charset: &str) -> Option<&'static Encoding> {
    let known = |name: &str| Encoding::for_label_no_replacement(name.as_bytes());
    known(charset).or_else(|| known(&charset.replace(['-', '_'], "")))
}

/// The contents of a text file in UTF-8, without a byte order mark. A file that is no text stays as it is.
pub fn decoded(bytes: Vec<u8>) -> Vec<u8> {
    text(&bytes, None).map(Cow::into_owned).map_or(bytes, String::into_bytes)
}

/// Whether an editor shows nothing for this character: white space, a byte order mark, a space without width, or the
/// end of a DOS file.
fn is_invisible(letter: char) -> bool {
    letter.is_whitespace() || matches!(letter, '\u{feff}' | '\u{200b}' | '\u{1a}')
}

/// The text without blank lines and without invisible characters around a line. Line feeds separate the lines.
pub fn visible(text: &str) -> String {
    let lines = text.split(['\r', '\n']).map(|line| line.trim_matches(is_invisible));
    lines.filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
}

/// The part of a secret that a node compares. A secret without a visible character stays whole, or it would match none.
pub fn compared(secret: &[u8]) -> Cow<'_, [u8]> {
    match std::str::from_utf8(secret).map(visible) {
        Ok(text) if !text.is_empty() => Cow::Owned(text.into_bytes()),
        _ => Cow::Borrowed(secret),
    }
}

/// Replaces the errors of a PEM parser. They quote the file, a whole key if that is on one line, and every client may
/// read in a node's status why the node refuses its files.
pub const PEM_EXPECTED: &str = "expected whole blocks of PEM, with `-----BEGIN` and `-----END` on lines of their own";

/// A PEM file as a strict parser needs it, which would skip a block whose first line has anything before the dashes.
pub fn pem(bytes: Vec<u8>) -> String {
    // `cat` joins two lines if a file lacks its last line break.
    let text = String::from_utf8_lossy(&decoded(bytes)).replace("-----BEGIN ", "\n-----BEGIN ");
    visible(&text) + "\n"
}
