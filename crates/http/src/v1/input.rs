//! The values of a valid request, and the Rust types that they become.

use std::borrow::Cow;
use std::mem::take;

use bytes::Bytes;
use trine_protocol::cache::Version;
use trine_protocol::queue::{Header, TenantWeight};

#[derive(Debug)]
pub(crate) enum Input {
    /// In place of a value that breaks the schema.
    Invalid,
    Flag(bool),
    Integer(i64),
    Text(String),
    Bytes(Bytes),
    Parts(Parts),
}

/// The members of an object, or the items of a list with empty names.
pub(super) type Parts = Vec<(Cow<'static, str>, Input)>;

impl Input {
    pub(super) fn parts(&mut self) -> &mut [(Cow<'static, str>, Self)] {
        if let Self::Parts(parts) = self { parts } else { &mut [] }
    }

    pub(super) fn part(&mut self, name: &str) -> Option<&mut Self> {
        self.parts().iter_mut().find(|(known, _)| known == name).map(|(_, part)| part)
    }
}

/// The type of a field that holds a plain value.
pub(super) trait FromInput {
    /// # Panics
    /// If the member's form allows a value that the type cannot hold, which is a bug of its row.
    fn take(input: &mut Input) -> Self;
}

const MISFIT: &str = "the form of a member fits its field";

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl FromInput for $type {
            fn take(input: &mut Input) -> Self {
                i64::take(input).try_into().expect(MISFIT)
            }
        }
    )*};
}
integers!(u8, u32, u64, usize);

impl FromInput for i64 {
    fn take(input: &mut Input) -> Self {
        if let Input::Integer(number) = input { *number } else { panic!("{MISFIT}") }
    }
}

impl FromInput for bool {
    fn take(input: &mut Input) -> Self {
        if let Input::Flag(flag) = input { *flag } else { panic!("{MISFIT}") }
    }
}

impl FromInput for String {
    fn take(input: &mut Input) -> Self {
        if let Input::Text(text) = input { take(text) } else { panic!("{MISFIT}") }
    }
}

impl FromInput for Bytes {
    fn take(input: &mut Input) -> Self {
        if let Input::Bytes(bytes) = input { take(bytes) } else { String::take(input).into() }
    }
}

impl<T: FromInput> FromInput for Option<T> {
    fn take(input: &mut Input) -> Self {
        Some(T::take(input))
    }
}

impl FromInput for Version {
    fn take(input: &mut Input) -> Self {
        let (epoch, count) = FromInput::take(input);
        Self { epoch, count }
    }
}

impl FromInput for (u64, u64) {
    fn take(input: &mut Input) -> Self {
        pair(&String::take(input)).expect(MISFIT)
    }
}

impl FromInput for Vec<Header> {
    fn take(input: &mut Input) -> Self {
        input
            .parts()
            .iter_mut()
            .map(|(name, value)| Header { name: take(name).into(), value: String::take(value) })
            .collect()
    }
}

impl FromInput for Vec<TenantWeight> {
    fn take(input: &mut Input) -> Self {
        let weights = input.parts().iter_mut();
        weights
            .map(|(tenant, weight)| TenantWeight { tenant: take(tenant).into(), weight: u32::take(weight) })
            .collect()
    }
}

/// Reads two numbers with a dot between them.
pub(super) fn pair(text: &str) -> Option<(u64, u64)> {
    let (first, second) = text.split_once('.')?;
    Some((digits(first)?, digits(second)?))
}

/// Reads what `[0-9]{1,19}` matches.
pub(super) fn digits(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| text.len() <= 19 && !text.starts_with('+'))
}
