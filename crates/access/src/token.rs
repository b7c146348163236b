//! Access tokens, and the digests by which an access file lists them.
//!
//! A token is 256 random bits. It cannot be guessed, so a fast digest protects it as well as a slow one would.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest as _, Sha256};

/// The prefix of a digest in an access file.
const SCHEME: &str = "sha256:";
/// The prefix of every token, so that secret scanners can find it.
const MARK: &str = "trine_";

/// Characters after the prefix: 256 bits in base64.
const CHARACTERS: usize = 43;

/// Whether a text contains a token in clear.
pub(super) fn stands_in(text: &str) -> bool {
    without_tokens(text) != text
}

/// The text with every token cut after its prefix, for an error that repeats what somebody wrote in the wrong place.
pub fn without_tokens(text: &str) -> String {
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    let (mut shown, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(MARK) {
        let is_token = after.bytes().take_while(is_base64).count() == CHARACTERS;
        shown.extend([before, MARK, if is_token { "..." } else { "" }]);
        rest = if is_token { &after[CHARACTERS..] } else { after };
    }
    shown + rest
}

/// The SHA-256 of a token.
#[derive(Clone, PartialEq, Eq)]
pub struct Digest([u8; 32]);

impl Digest {
    pub fn of(token: &[u8]) -> Self {
        Self(Sha256::digest(token).into())
    }

    /// Compares in constant time.
    pub fn is(&self, other: &Self) -> bool {
        self.0.iter().zip(&other.0).fold(0, |differing, (a, b)| differing | (a ^ b)) == 0
    }
}

impl fmt::Display for Digest {
    /// As in an access file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}", hex::encode(self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl FromStr for Digest {
    type Err = String;

    /// The error does not repeat the text, which may be a token.
    fn from_str(text: &str) -> Result<Self, String> {
        let Some(digits) = text.strip_prefix(SCHEME) else {
            return Err("a token stands here as it is: give its digest, which `trine access token NAME` prints".into());
        };
        let bytes = hex::FromHex::from_hex(digits);
        bytes.map(Self).map_err(|_| format!("a digest has 64 hexadecimal digits after '{SCHEME}'"))
    }
}

/// Generates a new token.
///
/// # Errors
/// If the operating system gives no randomness.
pub fn new_token() -> Result<String, getrandom::Error> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)?;
    Ok(format!("{MARK}{}", URL_SAFE_NO_PAD.encode(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_written_as_it_is_read() {
        let text = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let digest = Digest::of(b"abc");
        assert_eq!(digest.to_string(), text);
        assert!(text.parse::<Digest>().unwrap().is(&digest) && !digest.is(&Digest::of(b"abd")));
        for wrong in ["sha256:ba78", &text.replace("ba", "xy"), &format!("{text}0"), "sha256:ä"] {
            assert!(wrong.parse::<Digest>().unwrap_err().contains("64 hexadecimal digits"), "{wrong}");
        }
    }

    #[test]
    fn a_token_in_clear_is_refused_and_not_repeated() {
        let (one, other) = (new_token().unwrap(), new_token().unwrap());
        assert_ne!(one, other);
        assert_eq!(one.len(), MARK.len() + CHARACTERS);
        let error = one.parse::<Digest>().unwrap_err();
        assert!(error.contains("trine access token") && !error.contains(&one), "{error}");
        assert_eq!(without_tokens(&format!("'{one}', {other}: trine_data")), "'trine_...', trine_...: trine_data");
    }
}
