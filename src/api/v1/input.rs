//! The values of a valid request. A handler takes them out one by one.
//!
//! A member that is absent reads as empty, 0 or false, which the native protocol takes for "the default". A value that
//! is read as the wrong type stays where it is, so [`Input::is_taken`] finds that mistake too.

use bytes::Bytes;

use super::shape::Words;

#[derive(Debug)]
pub(in crate::api) enum Input {
    Taken,
    Flag(bool),
    Integer(i64),
    Text(String),
    Bytes(Bytes),
    /// The members of an object, or the items of a list without names.
    Parts(Vec<(String, Input)>),
}

impl Input {
    pub(super) fn is_taken(&self) -> bool {
        match self {
            Self::Parts(parts) => parts.iter().all(|(_, part)| part.is_taken()),
            other => matches!(other, Self::Taken),
        }
    }

    pub(super) fn part(&mut self, name: &str) -> Option<&mut Self> {
        let Self::Parts(parts) = self else { return None };
        parts.iter_mut().find(|(known, _)| known == name).map(|(_, part)| part)
    }

    /// The entries of a list or a map.
    pub(super) fn entries(&mut self, name: &str) -> &mut [(String, Self)] {
        match self.part(name) {
            Some(Self::Parts(parts)) => parts,
            _ => &mut [],
        }
    }

    pub(super) fn take_text(&mut self) -> String {
        let Self::Text(text) = self else { return String::new() };
        let text = std::mem::take(text);
        *self = Self::Taken;
        text
    }

    pub(super) fn take_number<T: TryFrom<i64>>(&mut self) -> Option<T> {
        let Self::Integer(number) = *self else { return None };
        let number = T::try_from(number).ok()?;
        *self = Self::Taken;
        Some(number)
    }

    pub(super) fn text(&mut self, name: &str) -> String {
        self.part(name).map(Self::take_text).unwrap_or_default()
    }

    /// Tells an empty text from an absent one.
    pub(super) fn text_if(&mut self, name: &str) -> Option<String> {
        self.part(name).map(Self::take_text)
    }

    pub(super) fn texts(&mut self, name: &str) -> Vec<String> {
        self.entries(name).iter_mut().map(|(_, item)| item.take_text()).collect()
    }

    pub(super) fn bytes_if(&mut self, name: &str) -> Option<Bytes> {
        let part = self.part(name)?;
        let Self::Bytes(bytes) = part else { return Some(part.take_text().into()) };
        let bytes = std::mem::take(bytes);
        *part = Self::Taken;
        Some(bytes)
    }

    pub(super) fn number_if<T: TryFrom<i64>>(&mut self, name: &str) -> Option<T> {
        self.part(name)?.take_number()
    }

    pub(super) fn number<T: TryFrom<i64> + Default>(&mut self, name: &str) -> T {
        self.number_if(name).unwrap_or_default()
    }

    pub(super) fn flag_if(&mut self, name: &str) -> Option<bool> {
        let part = self.part(name)?;
        let Self::Flag(flag) = *part else { return None };
        *part = Self::Taken;
        Some(flag)
    }

    pub(super) fn flag(&mut self, name: &str) -> bool {
        self.flag_if(name).unwrap_or_default()
    }

    pub(super) fn choice<T: Copy>(&mut self, name: &str, words: &Words<T>) -> Option<T> {
        let word = self.text(name);
        words.cases.iter().copied().find(|case| words.of(*case) == word)
    }
}
