//! Values above the size limit, which the Python client stores in parts.
//!
//! The key of such a value has a *reference*, which lists the keys of the parts. To a node that is an ordinary value.
//! No other client joins the parts, so the Rust client and the HTTP routes pass each answer through [`refuse_parts`].
//!
//! # Caveats
//! - Overwriting or deleting the key leaves the parts, until they expire or a Python client finds them.

use super::{CopyGot, Filling, Got, KeyWatched};
use crate::command::Response;
use crate::error::{Error, ErrorCode};

/// The start of a reference, as in the Python package.
const IN_PARTS: &[u8] = b"\0trine-parts\0";
const REFUSAL: &str = "the value is above 1 MiB and stored in parts: only the Python client can read it or change its \
    time to live. Any client can overwrite or delete it";

/// Keeps a reference from being taken for the value.
///
/// # Errors
/// `TooLarge` if the answer is a read of a value in parts. In a read of several keys, only that key gets the error.
#[doc(hidden)]
pub fn refuse_parts(mut response: Response) -> Result<Response, Error> {
    match &mut response {
        Response::Get(got)
        | Response::GetCopy(CopyGot { got, .. })
        | Response::GetOrFill(Filling { found: Some(got), .. })
        | Response::WatchKey(KeyWatched { changed: Some(got) }) => got.check_whole()?,
        Response::MultiGet(all) => {
            for result in &mut all.results {
                if let Some(refusal) = result.as_ref().ok().and_then(|got| got.check_whole().err()) {
                    *result = Err(refusal);
                }
            }
        }
        _ => {}
    }
    Ok(response)
}

impl Got {
    /// Fails with `TooLarge` if this has a reference in place of the value.
    pub(crate) fn check_whole(&self) -> Result<(), Error> {
        match &self.value {
            Some(value) if value.starts_with(IN_PARTS) => Err(Error::new(ErrorCode::TooLarge, REFUSAL)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::{LineState, MultiGot, Source, Version};

    fn got(value: &'static [u8]) -> Got {
        let (version, content_type) = (Version::default(), String::new());
        Got { value: Some(value.into()), version, state: LineState::S, source: Source::LocalCache, content_type }
    }

    #[test]
    fn no_read_returns_a_reference() {
        let (plain, reference) = (got(b"\0trine"), got(b"\0trine-parts\0[]"));
        let reads: [fn(Got) -> Response; 3] = [
            Response::Get,
            |got| Response::GetOrFill(Filling::found(got)),
            |got| Response::WatchKey(KeyWatched { changed: Some(got) }),
        ];
        for read in reads {
            assert!(refuse_parts(read(plain.clone())).is_ok());
            assert_eq!(refuse_parts(read(reference.clone())).unwrap_err().code, ErrorCode::TooLarge);
        }
        let both = Response::MultiGet(MultiGot { results: vec![Ok(reference), Ok(plain.clone())] });
        let Ok(Response::MultiGet(both)) = refuse_parts(both) else { panic!("one key has failed the whole read") };
        assert_eq!(both.results, [Err(Error::new(ErrorCode::TooLarge, REFUSAL)), Ok(plain)]);
    }
}
