//! The form of the table of a queue's settings, whose rows are in `queue/settings.rs`. This module is for Trine's own
//! crates, and may change in any release.

use serde::Serialize;

use crate::error::Error;
use crate::queue::{BackOff, Policy, QueueLimits, Rate, SETTING_ROWS, Setting, TenantWeight};
use crate::validate::in_range;

/// One setting.
#[derive(Serialize)]
pub struct Row {
    /// Its case of [`Setting`].
    pub case: &'static str,
    /// The struct that has it.
    pub home: Home,
    /// Its field there.
    pub field: &'static str,
    /// Its name in JSON and Python.
    pub name: &'static str,
    /// Its option on the command line.
    #[serde(skip)]
    pub flag: &'static str,
    /// The feature level that a cluster needs for it.
    pub level: u32,
    /// Its values.
    pub kind: Kind,
    /// Its meaning and its default, in one sentence.
    pub doc: &'static str,
    #[serde(skip)]
    pub(crate) get: fn(&Policy, &QueueLimits) -> Value,
    #[serde(skip)]
    pub(crate) make: fn(Value) -> Option<Setting>,
}

/// The struct that has a setting.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Home {
    /// [`Policy`]
    Policy,
    /// [`QueueLimits`]
    Limits,
}

/// The values of a setting.
#[derive(Clone, Copy, Serialize)]
#[allow(missing_docs, reason = "each is named after its type")]
pub enum Kind {
    /// Up to `max`. A setting of 0 stands for `default`, or for none if that is 0 too.
    Number {
        unit: Unit,
        max: u64,
        default: u32,
    },
    Flag,
    /// One of these words, by default the first. `name` is that of the type in OpenAPI.
    Choice {
        name: &'static str,
        words: &'static [&'static str],
    },
    BackOff,
    Rate,
    Weights,
}

/// What a number counts.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Unit {
    Count,
    Bytes,
    Ms,
}

pub(crate) const fn number(unit: Unit, max: u64, default: u32) -> Kind {
    Kind::Number { unit, max, default }
}

/// A value of the [`Kind`] with the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "see `Kind`")]
pub enum Value {
    Number(u64),
    Flag(bool),
    Choice(&'static str),
    BackOff(BackOff),
    /// A `count` of 0 is no limit.
    Rate(Rate),
    Weights(Vec<TenantWeight>),
}

impl Home {
    /// The settings in this struct.
    pub fn rows(self) -> impl Iterator<Item = &'static Row> {
        SETTING_ROWS.iter().filter(move |row| row.home == self)
    }

    pub(crate) fn check_numbers(self, policy: &Policy, limits: &QueueLimits) -> Result<(), Error> {
        self.rows().try_for_each(|row| match (row.kind, row.value(policy, limits)) {
            (Kind::Number { max, .. }, Value::Number(number)) => in_range(row.name, number, 0, max),
            _ => Ok(()),
        })
    }
}

impl Row {
    /// Whether it has an effect on a topic, which holds messages but delivers none. A topic refuses all others.
    pub fn applies_to_topic(&self) -> bool {
        matches!(self.name, "messages_max" | "bytes_max" | "age_ms_max" | "overflow" | "dedup_window_ms")
    }

    /// Its value in a queue.
    pub fn value(&self, policy: &Policy, limits: &QueueLimits) -> Value {
        (self.get)(policy, limits)
    }

    /// Whether a queue has another value than the default.
    pub fn is_set(&self, policy: &Policy, limits: &QueueLimits) -> bool {
        self.value(policy, limits) != self.value(&Policy::default(), &QueueLimits::default())
    }

    /// The change to a value. None if the value is of another kind, or too large for the field.
    pub fn setting(&self, value: Value) -> Option<Setting> {
        (self.make)(value)
    }
}

/// Converts between [`Value`] and the types of settings.
macro_rules! values {
    ($($type:ty: $case:ident),*) => {$(
        impl From<$type> for Value {
            fn from(field: $type) -> Self {
                Self::$case(field.into())
            }
        }

        impl TryFrom<Value> for $type {
            type Error = ();

            fn try_from(value: Value) -> Result<Self, ()> {
                if let Value::$case(inner) = value { inner.try_into().map_err(drop) } else { Err(()) }
            }
        }
    )*};
}
values!(u32: Number, u64: Number, bool: Flag, BackOff: BackOff, Rate: Rate, Vec<TenantWeight>: Weights);

impl From<Option<Rate>> for Value {
    fn from(rate: Option<Rate>) -> Self {
        Self::Rate(rate.unwrap_or_default())
    }
}

/// Gives each case of an enum its word. The cases stand in the order of the enum.
macro_rules! choices {
    ($($type:ident { $($case:ident => $word:literal),* })*) => {$(
        impl $type {
            const WORDS: &[&str] = &[$($word),*];
        }

        impl From<$type> for Value {
            fn from(field: $type) -> Self {
                Self::Choice(match field { $($type::$case => $word),* })
            }
        }

        impl TryFrom<Value> for $type {
            type Error = ();

            fn try_from(value: Value) -> Result<Self, ()> {
                match value { $(Value::Choice($word) => Ok(Self::$case),)* _ => Err(()) }
            }
        }
    )*};
}
pub(crate) use choices;

/// Makes the table. A case of [`Setting`] without a row does not compile.
macro_rules! settings {
    (@of Policy, $policy:ident, $limits:ident) => { $policy };
    (@of Limits, $policy:ident, $limits:ident) => { $limits };
    ($($case:ident in $home:ident.$field:ident, $name:literal, $flag:literal,
        level $level:literal, $kind:expr, $about:literal, $default:literal;)*) => {
        /// The table of settings.
        #[doc(hidden)]
        pub const SETTING_ROWS: &[Row] = &[$(Row {
            case: stringify!($case),
            home: Home::$home,
            field: stringify!($field),
            name: $name,
            flag: $flag,
            level: $level,
            kind: $kind,
            doc: concat!($about, "; by default ", $default, "."),
            get: |_policy, _limits| settings!(@of $home, _policy, _limits).$field.clone().into(),
            make: |value| value.try_into().ok().map(Setting::$case),
        }),*];

        impl Setting {
            fn store(&self, policy: &mut Policy, limits: &mut QueueLimits) {
                match self.clone() {
                    $(Self::$case(value) => settings!(@of $home, policy, limits).$field = value.into(),)*
                    Self::Weight(_) | Self::DeadTo(_) | Self::Attribute(_) | Self::NoAttribute(_) => {}
                    Self::EventsTo(_) | Self::Events(_) => {}
                }
            }

            /// The feature level of its row.
            fn level_of_row(&self) -> u32 {
                match self { $(Self::$case(_) => $level,)* _ => 1 }
            }
        }
    };
}
pub(crate) use settings;

#[cfg(test)]
mod tests {
    use super::*;

    fn other_than_default(kind: Kind) -> Value {
        match kind {
            Kind::Number { .. } => Value::Number(7),
            Kind::Flag => Value::Flag(true),
            Kind::Choice { words, .. } => Value::Choice(words[1]),
            Kind::BackOff => Value::BackOff(BackOff::Fixed { ms: 7 }),
            Kind::Rate => Value::Rate(Rate { count: 7, per_ms: 1_000 }),
            Kind::Weights => Value::Weights(vec![TenantWeight { tenant: "a".into(), weight: 7 }]),
        }
    }

    #[test]
    fn each_row_writes_and_reads_its_own_field() {
        for row in SETTING_ROWS {
            let (mut policy, mut limits) = Default::default();
            let value = other_than_default(row.kind);
            let setting = row.setting(value.clone()).expect("a value of its kind");
            setting.apply(&mut policy, &mut limits);
            assert_eq!(row.value(&policy, &limits), value, "{}", row.name);
            let set: Vec<_> = SETTING_ROWS.iter().filter(|other| other.is_set(&policy, &limits)).collect();
            assert_eq!(set.len(), 1, "{}", row.name);
            let amend = crate::Request::from(crate::queue::Amend::new("q", vec![setting]));
            assert_eq!(amend.level(), row.level.max(3), "{}", row.name);
        }
    }

    #[test]
    fn python_can_derive_each_case_from_its_name() {
        for row in SETTING_ROWS {
            assert_eq!(row.case.to_lowercase(), row.name.replace('_', ""));
        }
    }
}
