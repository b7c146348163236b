//! Reads secrets and certificates as editors and shells save them. This module is for Trine's own crates, and may
//! change in any release.

use std::borrow::Cow;

/// The contents of a text file in UTF-8. PowerShell writes UTF-16, with a byte order mark.
pub fn decoded(bytes: Vec<u8>) -> Vec<u8> {
    let unit = match bytes.get(..2) {
        Some([0xff, 0xfe]) => u16::from_le_bytes,
        Some([0xfe, 0xff]) => u16::from_be_bytes,
        _ => return bytes,
    };
    let pairs = bytes[2..].chunks_exact(2);
    let is_whole = pairs.remainder().is_empty();
    match char::decode_utf16(pairs.map(|pair| unit([pair[0], pair[1]]))).collect::<Result<String, _>>() {
        Ok(text) if is_whole => text.into_bytes(),
        _ => bytes,
    }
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
