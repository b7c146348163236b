//! The schema of requests and answers, as data. `check` validates against it, and `describe` writes it as JSON Schema.

/// An object.
pub(super) struct Shape {
    /// The name of its type in generated clients.
    pub(super) name: &'static str,
    pub(super) rows: &'static [Member],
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

#[derive(Clone, Copy)]
pub(super) struct Member {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) presence: Presence,
    pub(super) about: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Required,
    Optional,
    /// The members of this object stand in its place.
    Flattened,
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
    /// The same for a text that people read. Half of a surrogate pair is replaced, and is no fault.
    Prose,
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
    /// The body of a message, or a cached value: bytes in one of the forms of [`DATA`].
    Data,
    Object(&'static Shape),
    /// In an answer, `max` is `usize::MAX`.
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

pub(super) const DATA: Shape = Shape {
    name: "Data",
    rows: &[
        optional("text", Kind::Text, "A text, stored as UTF-8."),
        optional("json", Kind::Json, "Any JSON, stored as it was written."),
        optional("base64", Kind::Base64, "Any bytes."),
    ],
    rule: Rule::ExactlyOne,
};

pub(super) const fn optional(name: &'static str, kind: Kind, about: &'static str) -> Member {
    Member { name, kind, presence: Presence::Optional, about }
}

impl Shape {
    pub(super) fn members(&self) -> Vec<&'static Member> {
        let mut members = Vec::with_capacity(self.rows.len());
        self.for_each(&mut |member| members.push(member));
        members
    }

    pub(super) fn for_each(&self, visit: &mut dyn FnMut(&'static Member)) {
        for row in self.rows {
            match (row.presence, row.kind) {
                (Presence::Flattened, Kind::Object(shape)) => shape.for_each(visit),
                _ => visit(row),
            }
        }
    }

    pub(super) fn find(&self, name: &str) -> Option<&'static Member> {
        self.rows.iter().find_map(|row| match (row.presence, row.kind) {
            (Presence::Flattened, Kind::Object(shape)) => shape.find(name),
            _ => (row.name == name).then_some(row),
        })
    }

    pub(super) fn required(&self) -> impl Iterator<Item = &'static Member> {
        self.members().into_iter().filter(|member| member.presence == Presence::Required)
    }
}
