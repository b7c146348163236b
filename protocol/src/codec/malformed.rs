//! The error of the decoder.

use std::fmt::{self, Write};

use serde::de;

use crate::error::{Error, ErrorCode};

/// How many characters of the detail are sent back. It may quote the malformed input.
pub(super) const DETAIL_CHARACTERS_MAX: usize = 200;

/// The defect of a value, and its field.
///
/// Boxed: every function that decodes hands results on, and most of them hold nothing bigger than a pointer.
#[derive(Debug)]
pub(crate) struct Malformed(Box<Detail>);

#[derive(Debug)]
struct Detail {
    code: ErrorCode,
    what: String,
    field: Option<Field>,
}

/// A field of a struct.
#[derive(Clone, Copy, Debug)]
pub(super) struct Field {
    pub(super) owner: &'static str,
    pub(super) name: &'static str,
}

impl Malformed {
    #[cold]
    #[inline(never)]
    pub(super) fn into_text(self) -> String {
        self.to_string()
    }

    #[cold]
    pub(super) fn new(what: impl Into<String>) -> Self {
        Self(Box::new(Detail { code: ErrorCode::MalformedBody, what: what.into(), field: None }))
    }

    /// A list that is too long. It gets the same code as one that is only over the limit of its own field.
    #[cold]
    pub(super) fn too_many(items: usize, items_max: usize) -> Self {
        let what = format!("the list has {items} items, and no list of a request may have more than {items_max}");
        Self(Box::new(Detail { code: ErrorCode::InvalidArgument, what, field: None }))
    }

    /// Says where it is, unless that is known more closely.
    pub(super) fn within(mut self, field: Field) -> Self {
        self.0.field.get_or_insert(field);
        self
    }

    /// The error that travels; `what` names the message.
    pub(crate) fn to_error(&self, what: &str) -> Error {
        let location = self.0.field.map(|Field { owner, name }| format!(" in {owner}.{name}")).unwrap_or_default();
        Error::new(self.0.code, format!("{what}{location}: {}", self.0.what))
    }
}

impl de::Error for Malformed {
    #[cold]
    fn custom<T: fmt::Display>(what: T) -> Self {
        let mut truncating = Truncating { text: String::new(), characters_left: DETAIL_CHARACTERS_MAX };
        // This fails where the text is cut.
        let _ = write!(truncating, "{what}");
        Self::new(truncating.text)
    }
}

/// Takes the first characters of a text and stops its formatting, which could take six times the size of a frame.
struct Truncating {
    text: String,
    characters_left: usize,
}

impl Write for Truncating {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            self.characters_left = self.characters_left.checked_sub(1).ok_or(fmt::Error)?;
            self.text.push(character);
        }
        Ok(())
    }
}

impl std::error::Error for Malformed {}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.field {
            Some(Field { owner, name }) => write!(f, "in {owner}.{name}: {}", self.0.what),
            None => f.write_str(&self.0.what),
        }
    }
}
