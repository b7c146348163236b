//! The effect of a write on a key: a value, an absence or a number, if the key meets the write's condition.
//!
//! A mutation is evaluated once, where the newest value is known for certain: by the owner against its own line,
//! otherwise by the home within the key's transaction. So a compare-and-swap, a put-if-absent and an atomic addition
//! are one operation each, and the log carries their result.

use std::fmt::Display;
use std::mem::take;

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};
use trine_primitives::ledger::{Payer, Table};
use trine_protocol::cache::{OnlyIf, Version};
use trine_protocol::lock::IfToken;
use trine_protocol::queue::LockStep;
use trine_protocol::{Error, ErrorCode};

use super::clocks::EPHEMERAL_BASE;
use super::memory::coordination::{is_coordination, is_lock};
use super::memory::expiry_of_grant;
use super::message::Versioned;
use super::steps::Steps;

/// Bytes by which even the smallest owned value may grow without a check of the quota.
const FREE_GROWTH_BYTES: usize = 256;

/// A client's write of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Deserialize)]
pub struct Mutation {
    /// The kind of write.
    pub kind: MutationKind,
    /// The condition that the key must meet.
    pub only_if: OnlyIf,
    /// Main memory has the value before the write is acknowledged, and the key has no owner afterwards.
    pub through: bool,
    /// The fill lease under which the value was made; 0 for none.
    pub fill: u64,
    /// The grant of a lock that the write depends on.
    pub if_token: Option<IfToken>,
    /// Steps applied in the same entry as the write. If they are refused, so is the write.
    #[serde(default)]
    pub steps: Option<Steps>,
    /// Who pays for the value and the steps.
    #[serde(default)]
    pub payer: Payer,
    /// The earlier writes that this one stands for. From feature level 5.
    #[serde(default)]
    pub combined: Combined,
    /// The node asks to keep the line of this write-through in M. From feature level 7.
    #[serde(default)]
    pub keeps_line: bool,
    /// The node has sent it together with others, and they were refused. It is not combined again.
    #[serde(skip)]
    pub goes_alone: bool,
}

/// Describes the writes that a node has combined into one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Combined {
    /// The number of writes before the last one. Each takes a version.
    pub earlier: u64,
    /// The sums of the earlier additions differ from the last sum by at most this much.
    pub margin: i64,
}

/// Leaves out the last fields while they have their defaults, for nodes that do not know them.
impl Serialize for Mutation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { kind, only_if, through, fill, if_token, steps, payer, combined, keeps_line, goes_alone: _ } = self;
        match steps {
            _ if *keeps_line => {
                (kind, only_if, through, fill, if_token, steps, payer, combined, keeps_line).serialize(serializer)
            }
            _ if combined.earlier > 0 => {
                (kind, only_if, through, fill, if_token, steps, payer, combined).serialize(serializer)
            }
            _ if !payer.is_nobody() => (kind, only_if, through, fill, if_token, steps, payer).serialize(serializer),
            Some(steps) => (kind, only_if, through, fill, if_token, steps).serialize(serializer),
            None => (kind, only_if, through, fill, if_token).serialize(serializer),
        }
    }
}

/// The kinds of mutation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MutationKind {
    /// A value.
    Put {
        /// Its bytes.
        value: Bytes,
        /// Its content type, as its writer gave it.
        content_type: String,
        /// It expires after so many milliseconds; 0 for never.
        ttl_ms: u64,
    },
    /// An absence.
    Delete,
    /// The sum of the key's number and this one.
    Add(i64),
    /// The same, and a key that does not expire gets a time to live. From feature level 3.
    AddExpiring {
        /// The amount.
        by: i64,
        /// The time to live in milliseconds.
        ttl_ms: u64,
    },
    /// The same value with this time to live; 0 for none. From feature level 4.
    SetTtl(u64),
    /// A value that ends with the grant in [`Mutation::if_token`]. From feature level 4.
    PutEphemeral {
        /// Its bytes.
        value: Bytes,
        /// Its content type.
        content_type: String,
    },
    /// A value that ends when the key's current value would. From feature level 5.
    PutKeepingTtl {
        /// Its bytes.
        value: Bytes,
        /// Its content type.
        content_type: String,
    },
}

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Hash, Serialize, Deserialize)]
pub enum Expires {
    /// Never.
    #[default]
    Never,
    /// So many milliseconds after its write is in the log.
    In(u64),
    /// At this instant of the [`Clocks`](super::Clocks).
    At(u64),
    /// The key keeps its value, which gets this time to live; 0 for none.
    #[serde(rename = "Anew")]
    SetTtl(u64),
}

impl Expires {
    fn after(ttl_ms: u64) -> Self {
        if ttl_ms == 0 { Self::Never } else { Self::In(ttl_ms) }
    }

    /// The expiry that a value has now.
    fn of(current: &Versioned) -> Self {
        if current.expires_ms == 0 { Self::Never } else { Self::At(current.expires_ms) }
    }

    /// Whether the first feature level has it: that has no new times to live, and no ephemeral values.
    pub fn is_of_first_level(self) -> bool {
        !matches!(self, Self::SetTtl(_) | Self::At(EPHEMERAL_BASE..))
    }
}

/// The result of a mutation, without a version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewValue {
    /// The value; None if the key is deleted.
    pub value: Option<Bytes>,
    /// Its content type.
    pub content_type: String,
    /// When it expires.
    pub expires: Expires,
    /// The sum, if the mutation was an addition.
    pub sum: Option<i64>,
}

impl Mutation {
    /// An unconditional write of a value.
    pub fn put(value: Bytes) -> Self {
        Self::of(MutationKind::Put { value, content_type: String::new(), ttl_ms: 0 })
    }

    /// An unconditional deletion.
    pub fn delete() -> Self {
        Self::of(MutationKind::Delete)
    }

    /// A new time to live for a key that exists, or that has this version.
    pub fn set_ttl(ttl_ms: u64, if_version: Option<Version>) -> Self {
        let only_if = if_version.map_or(OnlyIf::Present, OnlyIf::Version);
        Self { only_if, through: true, ..Self::of(MutationKind::SetTtl(ttl_ms)) }
    }

    /// An unconditional mutation of that kind.
    pub fn of(kind: MutationKind) -> Self {
        Self {
            kind,
            only_if: OnlyIf::Anything,
            through: false,
            fill: 0,
            if_token: None,
            steps: None,
            payer: Payer::default(),
            combined: Combined::default(),
            keeps_line: false,
            goes_alone: false,
        }
    }

    /// Whether its result depends on the key's current value.
    pub fn depends_on_value(&self) -> bool {
        let is_addition = matches!(self.kind, MutationKind::Add(_) | MutationKind::AddExpiring { .. });
        self.only_if != OnlyIf::Anything || is_addition || self.keeps_ttl()
    }

    /// Whether it is a put that takes a lock.
    pub(crate) fn takes_lock(&self) -> bool {
        let MutationKind::Put { content_type, .. } = &self.kind else { return false };
        is_lock(content_type.as_bytes()) && self.only_if == OnlyIf::Absent
    }

    /// Whether it is a put that asks to keep the key's time to live.
    pub fn keeps_ttl(&self) -> bool {
        matches!(self.kind, MutationKind::PutKeepingTtl { .. })
    }

    /// Turns a put into one that keeps the key's time to live.
    pub fn keep_ttl(&mut self) {
        if let MutationKind::Put { value, content_type, .. } = &mut self.kind {
            self.kind = MutationKind::PutKeepingTtl { value: take(value), content_type: take(content_type) };
        }
    }

    /// Whether the key must have no owner afterwards: such a write always goes to the home.
    pub fn is_write_through(&self) -> bool {
        self.through
            || self.fill > 0
            || self.if_token.is_some()
            || self.steps.is_some()
            || self.keeps_ttl()
            || matches!(self.kind, MutationKind::Put { ttl_ms: 1.., .. } | MutationKind::AddExpiring { .. })
    }

    /// The line that its node may keep, if the write is in the entry at `epoch`. Only the put of a value that never ends
    /// leaves one.
    pub(crate) fn line_after(&self, epoch: u64) -> Option<Versioned> {
        if !self.keeps_line || !self.through || self.if_token.is_some() || self.steps.is_some() {
            return None;
        }
        let MutationKind::Put { value, content_type, ttl_ms: 0 } = &self.kind else { return None };
        let version = Version { epoch, count: self.combined.earlier };
        Some(Versioned { content_type: content_type.clone(), ..Versioned::new(version, Some(value.clone())) })
    }

    /// Whether the home has to check the payer's quota, although this node owns the line and got it with so many bytes.
    /// A value may grow by a quarter without that: the home grants no ownership in the last fifth of a quota.
    pub fn outgrows(&self, owned_bytes: usize) -> bool {
        self.payer.is_limited_in(Table::CacheBytes) && self.bytes() > owned_bytes + owned_bytes / 4 + FREE_GROWTH_BYTES
    }

    /// Bytes that it carries.
    pub fn bytes(&self) -> usize {
        let own = match &self.kind {
            MutationKind::Put { value, content_type, .. }
            | MutationKind::PutEphemeral { value, content_type }
            | MutationKind::PutKeepingTtl { value, content_type } => value.len() + content_type.len(),
            MutationKind::Delete
            | MutationKind::Add(_)
            | MutationKind::AddExpiring { .. }
            | MutationKind::SetTtl(_) => 0,
        };
        own + self.steps.as_ref().map_or(0, |steps| steps.0.payload_bytes())
    }

    /// Whether its transaction releases the lock under which it writes. Such a put is the holder's last word, such as
    /// "stopped". If it stayed ephemeral, it would be deleted as soon as it was written.
    fn ends_its_grant(&self) -> bool {
        let lock_step = self.steps.as_ref().and_then(|steps| steps.0.lock.as_deref());
        let (Some(LockStep::Release(release)), Some(grant)) = (lock_step, &self.if_token) else { return false };
        release.lock == grant.lock || release.also.contains(&grant.lock)
    }

    /// Evaluates it against the key's current value.
    ///
    /// # Errors
    /// `ConditionFailed` if the key does not meet the condition, `NotANumber` if there is nothing to add to.
    pub fn apply_to(&self, key: &str, current: &Versioned) -> Result<NewValue, Error> {
        let version = current.value.as_ref().map(|_| current.version);
        check_condition(self.only_if, &format_args!("key '{key}'"), version)?;
        Ok(match &self.kind {
            MutationKind::Put { value, content_type, ttl_ms } => {
                let stays_ephemeral =
                    is_holders_update(self.if_token.as_ref(), *ttl_ms, current.expires_ms) && !self.ends_its_grant();
                let expires = if stays_ephemeral { Expires::of(current) } else { Expires::after(*ttl_ms) };
                NewValue { value: Some(value.clone()), content_type: content_type.clone(), expires, sum: None }
            }
            MutationKind::PutKeepingTtl { value, content_type } => NewValue {
                value: Some(value.clone()),
                content_type: content_type.clone(),
                expires: Expires::of(current),
                sum: None,
            },
            MutationKind::PutEphemeral { value, content_type } => NewValue {
                value: Some(value.clone()),
                content_type: content_type.clone(),
                expires: Expires::At(self.if_token.as_ref().map_or(0, |it| expiry_of_grant(&it.lock, it.token))),
                sum: None,
            },
            MutationKind::SetTtl(ttl_ms) => NewValue {
                value: current.value.clone(),
                content_type: current.content_type.clone(),
                expires: Expires::after(*ttl_ms),
                sum: None,
            },
            MutationKind::Delete => {
                NewValue { value: None, content_type: String::new(), expires: Expires::Never, sum: None }
            }
            MutationKind::Add(by) | MutationKind::AddExpiring { by, .. } => {
                let sum = add(key, current, *by)?;
                // An earlier one of the combined additions might overflow. The node then sends them one by one.
                let margin = self.combined.margin;
                if sum.checked_add(margin).is_none() || sum.checked_sub(margin).is_none() {
                    return Err(Error::new(
                        ErrorCode::NotANumber,
                        format!("key '{key}' is close to exceeding 64 bits"),
                    ));
                }
                let expires = match (current.expires_ms, &self.kind) {
                    (0, MutationKind::AddExpiring { ttl_ms, .. }) => Expires::In(*ttl_ms),
                    _ => Expires::of(current),
                };
                NewValue { value: Some(decimal(sum)), content_type: String::new(), expires, sum: Some(sum) }
            }
        })
    }
}

/// Whether a put keeps an ephemeral value tied to its grant: it is made under that grant, and sets no time to live.
pub(super) fn is_holders_update(if_token: Option<&IfToken>, ttl_ms: u64, current_expiry: u64) -> bool {
    let is_ephemeral = current_expiry >= EPHEMERAL_BASE;
    let is_own_grant = |grant: &IfToken| expiry_of_grant(&grant.lock, grant.token) == current_expiry;
    ttl_ms == 0 && is_ephemeral && if_token.is_some_and(is_own_grant)
}

/// Checks a condition against a key's version, which is None if the key does not exist.
pub(super) fn check_condition(only_if: OnlyIf, key: &dyn Display, current: Option<Version>) -> Result<(), Error> {
    let required = match (only_if, current) {
        (OnlyIf::Anything, _) | (OnlyIf::Absent, None) | (OnlyIf::Present, Some(_)) => return Ok(()),
        (OnlyIf::Version(version), Some(current)) if version == current => return Ok(()),
        (OnlyIf::Absent, _) => "that it does not".to_owned(),
        (OnlyIf::Present, _) => "that it does".to_owned(),
        (OnlyIf::Version(version), _) => format!("version {version}"),
    };
    let is = current.map_or("does not exist".to_owned(), |version| format!("exists, with version {version}"));
    let error = Error::new(ErrorCode::ConditionFailed, format!("{key} {is}; the write demands {required}"));
    Err(error.with_hint(current.map(|version| version.to_string()).unwrap_or_default()))
}

impl NewValue {
    /// This value, under that version.
    pub fn at(self, version: Version) -> Versioned {
        let expires_ms = match self.expires {
            Expires::At(expires_ms) => expires_ms,
            Expires::Never | Expires::In(_) | Expires::SetTtl(_) => 0,
        };
        Versioned { version, value: self.value, content_type: self.content_type, expires_ms }
    }

    /// Whether coordination rests on a key with this value.
    pub(crate) fn is_coordination(&self, key: &str) -> bool {
        let expires_ms = if let Expires::At(expires_ms) = self.expires { expires_ms } else { 0 };
        is_coordination(key, self.content_type.as_bytes(), expires_ms)
    }

    /// Bytes that it takes in memory.
    pub fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len) + self.content_type.len()
    }
}

/// A number as a key's value.
pub(super) fn decimal(sum: i64) -> Bytes {
    sum.to_string().into()
}

/// The number that a value is, if it is one.
pub(super) fn number_in(value: &[u8]) -> Option<i64> {
    std::str::from_utf8(value).ok()?.trim().parse().ok()
}

fn add(key: &str, current: &Versioned, by: i64) -> Result<i64, Error> {
    let not_a_number = |what: String| Error::new(ErrorCode::NotANumber, what);
    let number = match &current.value {
        None => 0,
        Some(value) => number_in(value)
            .ok_or_else(|| not_a_number(format!("the value of key '{key}' is not a decimal number of 64 bits")))?,
    };
    number
        .checked_add(by)
        .ok_or_else(|| not_a_number(format!("key '{key}' has {number}: with {by} more it exceeds 64 bits")))
}

#[cfg(test)]
mod tests {
    use trine_protocol::lock::Release;
    use trine_protocol::queue::Transact;

    use super::*;

    fn current(value: Option<&'static str>) -> Versioned {
        Versioned::new(Version { epoch: 7, count: 2 }, value.map(Bytes::from))
    }

    fn code(mutation: &Mutation, value: Option<&'static str>) -> Option<ErrorCode> {
        mutation.apply_to("k", &current(value)).err().map(|error| error.code)
    }

    #[test]
    fn a_condition_is_held_against_what_is_there() {
        let mutation = |only_if| Mutation { only_if, ..Mutation::put("new".into()) };
        let (this, other) = (Version { epoch: 7, count: 2 }, Version { epoch: 7, count: 1 });
        for (only_if, when_there, when_absent) in [
            (OnlyIf::Anything, true, true),
            (OnlyIf::Absent, false, true),
            (OnlyIf::Present, true, false),
            (OnlyIf::Version(this), true, false),
            (OnlyIf::Version(other), false, false),
        ] {
            for (value, met) in [(Some("old"), when_there), (None, when_absent)] {
                let failed = (!met).then_some(ErrorCode::ConditionFailed);
                assert_eq!(code(&mutation(only_if), value), failed, "{only_if:?} of {value:?}");
            }
        }
        let error = mutation(OnlyIf::Absent).apply_to("k", &current(Some("old"))).unwrap_err();
        assert_eq!(error.hint, "7.2", "who lost may try again with what is there");
        assert_eq!(mutation(OnlyIf::Present).apply_to("k", &current(None)).unwrap_err().hint, "");
    }

    #[test]
    fn what_is_added_to_is_a_number_or_nothing() {
        let sum = |value, by| Mutation::of(MutationKind::Add(by)).apply_to("k", &current(value)).map(|new| new.sum);
        assert_eq!(sum(None, 5), Ok(Some(5)));
        assert_eq!(sum(Some("-3"), 5), Ok(Some(2)));
        assert_eq!(sum(Some(" 42\n"), -42), Ok(Some(0)));
        assert_eq!(sum(Some("9223372036854775806"), 1), Ok(Some(i64::MAX)));
        for (value, by) in [("9223372036854775807", 1), ("-9223372036854775808", -1), ("1.5", 1), ("", 1), ("x", 1)] {
            assert_eq!(
                code(&Mutation::of(MutationKind::Add(by)), Some(value)),
                Some(ErrorCode::NotANumber),
                "{value} and {by}"
            );
        }
    }

    #[test]
    fn combined_additions_are_refused_if_an_earlier_one_might_overflow() {
        // Adding 5 and then -5 leaves any number as it is, but the first step does not always fit.
        let combined = Combined { earlier: 1, margin: 10 };
        let up_and_down = Mutation { combined, ..Mutation::of(MutationKind::Add(0)) };
        assert_eq!(code(&up_and_down, Some("9223372036854775805")), Some(ErrorCode::NotANumber));
        assert_eq!(code(&up_and_down, Some("-9223372036854775805")), Some(ErrorCode::NotANumber));
        assert_eq!(code(&up_and_down, Some("9223372036854775797")), None);
    }

    #[test]
    fn only_a_put_under_the_keys_own_grant_or_with_keep_ttl_keeps_it_ephemeral() {
        let grant = |token| Some(IfToken { lock: "{k}".into(), token });
        let expiry = expiry_of_grant("{k}", 7);
        let ephemeral = Versioned { expires_ms: expiry, ..current(Some("starting")) };
        let put = |if_token, ttl_ms| Mutation {
            if_token,
            ..Mutation::of(MutationKind::Put { value: "ready".into(), content_type: String::new(), ttl_ms })
        };
        let expires = |mutation: &Mutation, current: &Versioned| mutation.apply_to("k", current).unwrap().expires;
        assert_eq!(expires(&put(grant(7), 0), &ephemeral), Expires::At(expiry));
        assert_eq!(expires(&put(grant(7), 50), &ephemeral), Expires::In(50));
        assert_eq!(expires(&put(grant(8), 0), &ephemeral), Expires::Never);
        assert_eq!(expires(&put(None, 0), &ephemeral), Expires::Never);
        assert_eq!(expires(&put(grant(7), 0), &current(Some("permanent"))), Expires::Never);

        for (lock, expected) in [("{k}", Expires::Never), ("{k}other", Expires::At(expiry))] {
            let release = LockStep::Release(Release { lock: lock.into(), ..Release::default() });
            let steps = Steps(Box::new(Transact { lock: Some(Box::new(release)), ..Transact::default() }));
            let last_put = Mutation { steps: Some(steps), ..put(grant(7), 0) };
            assert_eq!(expires(&last_put, &ephemeral), expected, "with a release of {lock}");
        }

        let mut keeping = put(None, 0);
        keeping.keep_ttl();
        assert_eq!(expires(&keeping, &ephemeral), Expires::At(expiry));
        assert_eq!(expires(&keeping, &Versioned { expires_ms: 900, ..current(Some("v")) }), Expires::At(900));
        assert_eq!(expires(&keeping, &current(None)), Expires::Never);
    }

    #[test]
    fn an_expiring_counter_keeps_the_end_of_its_window() {
        let add = Mutation::of(MutationKind::AddExpiring { by: 2, ttl_ms: 50 });
        let new = |there| add.apply_to("k", &there).map(|new| (new.sum, new.expires));
        assert_eq!(new(current(None)), Ok((Some(2), Expires::In(50))));
        assert_eq!(new(current(Some("1"))), Ok((Some(3), Expires::In(50))));
        assert_eq!(new(Versioned { expires_ms: 900, ..current(Some("1")) }), Ok((Some(3), Expires::At(900))));
        assert!(add.is_write_through() && add.depends_on_value());
    }

    #[test]
    fn an_addition_leaves_the_time_that_is_left_and_a_put_sets_it() {
        let there = Versioned { expires_ms: 900, ..current(Some("1")) };
        let new = |kind| Mutation::of(kind).apply_to("k", &there).unwrap();
        assert_eq!(new(MutationKind::Add(1)).expires, Expires::At(900));
        let put = |ttl_ms| MutationKind::Put { value: "v".into(), content_type: "text/plain".into(), ttl_ms };
        assert_eq!([new(put(0)).expires, new(put(50)).expires], [Expires::Never, Expires::In(50)]);
        assert_eq!(new(put(0)).content_type, "text/plain");
    }
}
