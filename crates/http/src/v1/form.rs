//! A [`Form`] is the schema of a value together with the code that reads or writes it, so the two cannot disagree.

use std::borrow::Borrow;

use super::input::{FromInput, Input};
use super::json::{Encoding, Json, ToJson};
use super::shape::{Kind, Member, Presence};

#[derive(Clone, Copy)]
pub(super) struct Form<C = Plain> {
    pub(super) kind: Kind,
    /// The description of a member, unless its row has one.
    about: &'static str,
    pub(super) codec: C,
}

/// The codec of a value whose Rust type knows how it is read and written.
#[derive(Clone, Copy)]
pub(super) struct Plain;

/// The codec of a list.
#[derive(Clone, Copy)]
pub(super) struct Items<C>(pub(super) C);

/// The codec of an enum: its cases, and the word for each.
#[derive(Clone, Copy)]
pub(super) struct Words<T: 'static>(pub(super) &'static [T], pub(super) fn(T) -> &'static str);

/// An object in a request. Its codec stores the members that are present in a `T`.
pub(super) type Asked<T> = Form<fn(&mut Input, &mut T)>;
/// An object in an answer. Its codec writes the members of a `T`.
pub(super) type Shown<T> = Form<fn(&T, &mut Json)>;

pub(super) const FLAG: Form = plain(Kind::Flag);
pub(super) const TEXT: Form = plain(Kind::Text);
pub(super) const DATA: Form = plain(Kind::Data);
pub(super) const NUMBER: Form = plain(Kind::Integer { min: 0, max: i64::MAX });
pub(super) const POSITIVE: Form = plain(Kind::Integer { min: 1, max: i64::MAX });
pub(super) const SIGNED: Form = plain(Kind::Integer { min: i64::MIN, max: i64::MAX });

pub(super) const fn plain(kind: Kind) -> Form {
    Form::new(kind, Plain)
}

/// A string that is not empty: to the node, an empty one mostly means "none" or "any".
pub(super) const fn nonempty(max: usize) -> Form {
    plain(Kind::Sized { min: 1, max })
}

pub(super) const fn text(max: usize) -> Form {
    plain(Kind::Sized { min: 0, max })
}

pub(super) const fn range(min: u32, max: u32) -> Form {
    plain(Kind::Integer { min: min as i64, max: max as i64 })
}

/// One of these words, as a string. For an enum there is `words!`.
pub(super) const fn choice(name: &'static str, words: &'static [&'static str]) -> Form {
    plain(Kind::Choice { name, words })
}

impl<C: Copy> Form<C> {
    pub(super) const fn new(kind: Kind, codec: C) -> Self {
        Self { kind, about: "", codec }
    }

    pub(super) const fn about(self, about: &'static str) -> Self {
        Self { about, ..self }
    }

    /// A list in a request.
    pub(super) const fn list_of(&'static self, min: usize, max: usize) -> Form<Items<C>> {
        Form::new(Kind::List { of: &self.kind, min, max }, Items(self.codec))
    }

    /// A list in an answer.
    pub(super) const fn list(&'static self) -> Form<Items<C>> {
        self.list_of(0, usize::MAX)
    }

    pub(super) const fn member(self, name: &'static str, presence: Presence) -> Member {
        Member { name, kind: self.kind, presence, about: self.about }
    }
}

impl<T> Asked<T> {
    pub(super) fn fill(self, input: &mut Input, value: &mut T) {
        (self.codec)(input, value);
    }

    pub(super) fn parse(self, input: &mut Input) -> T
    where
        T: Default,
    {
        self.codec.read(input)
    }
}

impl<T> Shown<T> {
    pub(super) fn render(self, value: &T, encoding: Encoding) -> Json {
        let mut json = Json::new(encoding);
        self.codec.write(value, &mut json);
        json
    }
}

/// A codec that reads a value for a field of the type `F`.
pub(super) trait Reads<F>: Copy {
    fn read(self, input: &mut Input) -> F;

    fn read_member(self, object: &mut Input, name: &str) -> Option<F> {
        Some(self.read(object.part(name)?))
    }
}

impl<F: FromInput> Reads<F> for Plain {
    fn read(self, input: &mut Input) -> F {
        F::take(input)
    }
}

impl<F, C: Reads<F>> Reads<Vec<F>> for Items<C> {
    fn read(self, input: &mut Input) -> Vec<F> {
        input.parts().iter_mut().map(|(_, item)| self.0.read(item)).collect()
    }
}

impl<T: Copy, F: From<T>> Reads<F> for Words<T> {
    fn read(self, input: &mut Input) -> F {
        let (Self(cases, word_of), word) = (self, String::take(input));
        let case = cases.iter().find(|case| word_of(**case) == word);
        F::from(*case.expect("the schema has only these words"))
    }
}

impl<T: Default, F: From<T>> Reads<F> for fn(&mut Input, &mut T) {
    fn read(self, input: &mut Input) -> F {
        let mut value = T::default();
        self(input, &mut value);
        value.into()
    }
}

/// A codec that writes a value of the type `V`.
pub(super) trait Writes<V>: Copy {
    fn write(self, value: &V, json: &mut Json);

    fn write_member(self, name: &str, value: Option<&V>, json: &mut Json) {
        if let Some(value) = value {
            json.name(name);
            self.write(value, json);
        }
    }
}

impl<V: ToJson> Writes<V> for Plain {
    fn write(self, value: &V, json: &mut Json) {
        value.write(json);
    }
}

impl<V, C: Writes<V>> Writes<Vec<V>> for Items<C> {
    fn write(self, items: &Vec<V>, json: &mut Json) {
        json.list(&|json| items.iter().for_each(|item| self.0.write(item, json)));
    }
}

impl<T: Copy> Writes<T> for Words<T> {
    fn write(self, case: &T, json: &mut Json) {
        self.1(*case).write(json);
    }
}

impl<T, V: Borrow<T>> Writes<V> for fn(&T, &mut Json) {
    fn write(self, value: &V, json: &mut Json) {
        json.object(&|json| self(value.borrow(), json));
    }
}
