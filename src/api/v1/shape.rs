//! Describes the objects in requests and answers as data.

/// An object.
pub(super) struct Shape {
    /// The name of its type in generated clients.
    pub(super) name: &'static str,
    /// Its members, in groups that several shapes can share.
    pub(super) groups: &'static [&'static [Member]],
    pub(super) rule: Rule,
}

/// Which optional members may be present together.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    Any,
    ExactlyOne,
    AtLeastOne,
    NotBoth(&'static str, &'static str),
}

pub(super) struct Member {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) required: bool,
    pub(super) about: &'static str,
}

/// The type of a value.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Flag,
    Integer {
        min: i64,
        max: i64,
    },
    /// Any string.
    Text,
    /// A string of so many characters.
    Sized {
        min: usize,
        max: usize,
    },
    Pattern(&'static Pattern),
    Base64,
    /// One of these words. The name is that of its type in generated clients.
    Choice {
        name: &'static str,
        words: &'static [&'static str],
    },
    /// Any JSON, kept as it was written.
    Json,
    Object(&'static Shape),
    List {
        of: &'static Kind,
        min: usize,
        max: usize,
    },
    /// An object of at most `max` members, whose names the client chooses.
    Map {
        names: &'static Kind,
        of: &'static Kind,
        max: usize,
    },
}

/// A string that an earlier answer gave.
pub(super) struct Pattern {
    pub(super) regex: &'static str,
    /// Accepts the same as the expression.
    pub(super) fits: fn(&str) -> bool,
    /// A description of the expected text, with an example.
    pub(super) expected: &'static str,
}

impl Shape {
    pub(super) const fn new(name: &'static str, groups: &'static [&'static [Member]]) -> Self {
        Self { name, groups, rule: Rule::Any }
    }

    pub(super) const fn with(self, rule: Rule) -> Self {
        Self { rule, ..self }
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &'static Member> {
        self.groups.iter().copied().flatten()
    }
}

pub(super) const fn required(name: &'static str, kind: Kind, about: &'static str) -> Member {
    Member { name, kind, required: true, about }
}

pub(super) const fn optional(name: &'static str, kind: Kind, about: &'static str) -> Member {
    Member { name, kind, required: false, about }
}

/// A string that is not empty: to the node, an empty one mostly means "none" or "any".
pub(super) const fn name(max: usize) -> Kind {
    Kind::Sized { min: 1, max }
}

pub(super) const fn text(max: usize) -> Kind {
    Kind::Sized { min: 0, max }
}

pub(super) const fn range(min: u32, max: u32) -> Kind {
    Kind::Integer { min: min as i64, max: max as i64 }
}

/// A list in an answer.
pub(super) const fn list(of: &'static Kind) -> Kind {
    Kind::List { of, min: 0, max: usize::MAX }
}

pub(super) const NUMBER: Kind = Kind::Integer { min: 0, max: i64::MAX };
pub(super) const POSITIVE: Kind = Kind::Integer { min: 1, max: i64::MAX };
pub(super) const SIGNED: Kind = Kind::Integer { min: i64::MIN, max: i64::MAX };

/// An enumeration of the protocol, with the word for each of its cases.
pub(super) struct Words<T: 'static> {
    pub(super) kind: Kind,
    pub(super) cases: &'static [T],
    pub(super) word: fn(T) -> &'static str,
}

impl<T> Words<T> {
    pub(super) fn of(&self, case: T) -> &'static str {
        (self.word)(case)
    }
}

/// Makes [`Words`]. A new case does not compile until it has its word.
macro_rules! words {
    ($name:literal: $($case:path => $word:literal),+ $(,)?) => {
        $crate::api::v1::shape::Words {
            kind: $crate::api::v1::shape::Kind::Choice { name: $name, words: &[$($word),+] },
            cases: &[$($case),+],
            word: |case| match case { $($case => $word),+ },
        }
    };
}
pub(super) use words;
