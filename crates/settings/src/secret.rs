//! Secrets of the command line, and the files that hold them.
//!
//! Other users of a machine can read the arguments of a process, and every child process inherits its environment. So
//! each option that takes a secret has a companion that takes a file.
//!
//! # Invariants
//! - A secret is sent as it is given, and from a file without its last line break. Nodes compare only
//!   [what is visible](saved::compared).
//! - `protocol/tests/secrets.json` has the cases that this reader and that of the Python package agree on.

use std::fmt;
use std::path::Path;

use bytes::Bytes;
use trine_protocol::saved;

/// Most bytes of a file with a secret: far more than any secret has, so that a wrong path is noticed.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// A secret, or a text that may contain one. Debug output hides it, so that settings can be printed.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// The secret of an option, or the one in the file that its companion names. An empty secret yields to the file.
    ///
    /// # Errors
    /// One line, if there are both, or if the file cannot be read or has no secret: that would protect nothing.
    pub fn given_or_in_file(option: &str, given: Option<Self>, file: Option<&Path>) -> Result<Option<Self>, String> {
        Self::check_once(option, given.as_ref(), file)?;
        let Some(path) = file else { return Ok(given) };
        Self::in_file(path).map(Some).map_err(|why| match is_a_path(path) {
            true => format!("{option}-file {}: {why}", path.display()),
            false => format!("{option}-file: {why}. Its value is not shown, because it may be the secret itself"),
        })
    }

    /// Checks that an option and its companion are not both given. clap would count an empty variable.
    ///
    /// # Errors
    /// One line.
    pub fn check_once(option: &str, given: Option<&Self>, file: Option<&Path>) -> Result<(), String> {
        match file.is_some() && given.is_some_and(|given| !given.0.is_empty()) {
            true => {
                Err(format!("{option} cannot be used with {option}-file, nor can their variables: give one of them"))
            }
            false => Ok(()),
        }
    }

    fn in_file(path: &Path) -> Result<Self, String> {
        let bytes = super::read_saved(path, FILE_BYTES_MAX, "the file is too large for a secret")?;
        let text = String::from_utf8(bytes).map_err(|_| "the file is no text in UTF-8".to_owned())?;
        if saved::visible(&text).is_empty() {
            return Err("the file is empty".to_owned());
        }
        let secret = text.strip_suffix('\n').unwrap_or(&text);
        Ok(Self(secret.strip_suffix('\r').unwrap_or(secret).to_owned()))
    }

    /// The secret itself.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The secret as bytes.
    pub fn to_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(self.0.as_bytes())
    }
}

/// Whether a part of the path exists, which is not so for a secret in its place.
fn is_a_path(path: &Path) -> bool {
    path.ancestors().any(|part| part.parent().is_some() && part.exists())
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn read(given: Option<&str>, file: Option<&Path>) -> Result<Secret, String> {
        Secret::given_or_in_file("--credentials", given.map(|text| text.to_owned().into()), file)
            .map(Option::unwrap_or_default)
    }

    #[test]
    fn secrets_are_read_as_the_table_says() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        let table = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../protocol/tests/secrets.json");
        for case in serde_json::from_slice::<Vec<Value>>(&std::fs::read(table).unwrap()).unwrap() {
            let file = case["file"].as_str().map(|text| {
                let bytes = match case["encoding"].as_str() {
                    Some("utf-16-le") => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                    Some("utf-16-be") => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                    _ => text.as_bytes().to_vec(),
                };
                std::fs::write(&path, bytes.repeat(case["times"].as_u64().unwrap_or(1) as usize)).unwrap();
                path.as_path()
            });
            match (read(case["variable"].as_str(), file.or(case["path"].as_str().map(Path::new))), &case["error"]) {
                (Err(error), Value::String(words)) => {
                    assert!(error.contains(words) && !error.contains("sesame"), "{case}: {error}");
                }
                (secret, _) => {
                    let secret = secret.unwrap();
                    assert_eq!(secret.reveal(), case["sent"], "{case}");
                    let compared = saved::compared(secret.reveal().as_bytes());
                    assert_eq!(std::str::from_utf8(&compared).unwrap(), case["compared"], "{case}");
                    assert_eq!(format!("{secret:?}"), "(hidden)");
                }
            }
        }
    }

    #[test]
    fn an_error_names_a_file_that_is_missing_in_its_directory() {
        let folder = tempfile::tempdir().unwrap();
        let error = read(None, Some(&folder.path().join("none"))).unwrap_err();
        assert!(error.starts_with("--credentials-file /") && error.contains("none: No such file"), "{error}");
    }
}
