//! The state of one key on one node.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use trine_primitives::bugs::{self, Bug};
use trine_primitives::ids::{Index, NodeId};
use trine_protocol::cache::{LineState, Version};

use super::combine::Run;
use crate::Config;
use crate::eviction::LineIndex;
use crate::message::{Versioned, WriteId};
use crate::mutation::Mutation;

/// An operation of a client on a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CacheOperation {
    /// Read the key.
    Get,
    /// Read the key, or get its fill lease for so many milliseconds if it does not exist.
    GetOrFill(u32),
    /// Read when the key ends.
    GetTtl,
    /// Write the key.
    Write(Mutation),
    /// Write the key back, if this node wrote it last.
    WriteBack,
}

impl CacheOperation {
    /// Its name, for the history that a person reads.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Get | Self::GetTtl => "Get",
            Self::GetOrFill(_) => "GetOrFill",
            Self::Write(_) => "a write",
            Self::WriteBack => "WriteBack",
        }
    }

    /// Whether a fill can answer it.
    pub(super) fn reads(&self) -> bool {
        !matches!(self, Self::Write(_))
    }
}

/// One key on one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Slot {
    pub(super) state: State,
    /// Operations that wait for the line to be stable, oldest first.
    pub(super) waiting: VecDeque<(u64, CacheOperation)>,
    /// When to check the slot again.
    pub(super) due_us: Option<u64>,
    /// The line's index in the table of eviction.
    pub(super) line_index: Option<LineIndex>,
}

/// State of a line. I, E, S and M are stable; the others wait for the home. Most lines are clean, so
/// larger states are boxed.
#[derive(Clone, Debug, Default, Hash)]
pub(super) enum State {
    /// I.
    #[default]
    Invalid,
    /// E or S, or M after a write-through that has kept its line.
    Clean(Clean),
    /// IS: a `BusRd` is out.
    Reading(Reading),
    /// IM or SM: a `BusRdX` is out.
    Writing(Box<Writing>),
    /// M: this node may write.
    Owned(Box<Owned>),
    /// MI: the value was handed over or written back. The node keeps it until the home says that the ownership is over,
    /// and serves no hit.
    Leaving(Box<Leaving>),
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Clean {
    pub(super) state: LineState,
    pub(super) value: Versioned,
    pub(super) writer: Option<NodeId>,
    /// The value may have expired from this instant on.
    pub(super) until_us: u64,
    /// The value expires at this instant if all clocks have the same speed.
    pub(super) expires_us: u64,
}

/// A node repeats the request until it is answered, and the answer to any duplicate counts: the next one may leave
/// before a slow answer arrives.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    /// When the request was sent first. The time that the value has left counts from then.
    pub(super) asked_us: u64,
    /// The number under which the request was sent first.
    pub(super) first_request: u64,
    /// The number of its newest duplicate.
    pub(super) request: u64,
    /// How many of the waiting operations may use a fill that is not kept: those that waited when it was requested
    /// first, or when an invalidation first overtook it.
    pub(super) usable: usize,
    /// An invalidation has overtaken the fills for the requests up to this number. Such a fill may be older than the
    /// write, so it is used once and not kept.
    pub(super) poisoned_through: u64,
}

/// Leaves out the time, because no value of the model expires.
impl Hash for Reading {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { asked_us: _, first_request, request, usable, poisoned_through } = self;
        (first_request, request, usable, poisoned_through).hash(hasher);
    }
}

impl Reading {
    /// Whether a fill or a refusal answers this read.
    pub(super) fn is_answered_by(&self, request: u64) -> bool {
        let first = if bugs::has(Bug::OnlyNewestReadAnswered) { self.request } else { self.first_request };
        (first..=self.request).contains(&request)
    }
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Writing {
    pub(super) write: WriteId,
    pub(super) mutation: Mutation,
    /// The state of the line that the node dropped for this write.
    pub(super) held: LineState,
    pub(super) callers: Callers,
    /// How often it was sent.
    pub(super) sends: u32,
    /// The number of the request that it was sent with first.
    pub(super) first_request: u64,
    /// The state in which the answer may leave the line. A snoop that overtakes the answer lowers it.
    pub(super) may_keep: LineState,
    /// If the value is large: when it was last sent.
    pub(super) large_sent_us: Option<u64>,
}

/// The clients that wait for a write.
#[derive(Clone, Debug, Hash)]
pub(super) enum Callers {
    One(u64),
    /// The write stands for several operations.
    Run(Run),
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Owned {
    pub(super) epoch: Index,
    /// The value that readers see. It is durable in the journal, or in the log entry that began the ownership.
    pub(super) value: Versioned,
    /// Bytes of the value with which the ownership began.
    pub(super) first_bytes: usize,
    /// Main memory has the local writes up to this count.
    pub(super) stored_count: u64,
    /// Writes whose journal record is not flushed yet, oldest first. Readers do not see them.
    pub(super) unflushed: VecDeque<UnflushedWrite>,
    pub(super) written_us: u64,
    pub(super) dirty_since_us: u64,
    /// When the write-back that is in progress was sent, if it keeps the ownership.
    pub(super) write_back_us: Option<u64>,
    /// The node gives the line up as soon as nothing is unflushed.
    pub(super) leaving: bool,
    /// The transaction that asked it to.
    pub(super) leaving_for: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct UnflushedWrite {
    /// The number of its journal record.
    pub(super) ticket: u64,
    pub(super) value: Versioned,
    pub(super) sum: Option<i64>,
    pub(super) caller: u64,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Leaving {
    pub(super) epoch: Index,
    pub(super) value: Versioned,
    /// Whether main memory lacks the value.
    pub(super) dirty: bool,
    /// Since when it lacks the value; None if the value comes from the journal of an earlier process.
    pub(super) dirty_since_us: Option<u64>,
    /// The copy that would be left here was invalidated before it existed, so none may be kept.
    pub(super) poisoned: bool,
    /// Caller, version and sum of the writes that were unflushed when the lease expired. They are in the journal, and
    /// no reader has seen them.
    pub(super) callers: Vec<(u64, Version, Option<i64>)>,
    /// If the value is large: when it was last sent, and which transaction that answered, if any.
    pub(super) large_sent: Option<(u64, Option<u64>)>,
}

/// Leaves out the ticket: only the order of tickets matters, and the queue has that.
impl Hash for UnflushedWrite {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { ticket: _, value, sum, caller } = self;
        (value, sum, caller).hash(hasher);
    }
}

impl Owned {
    pub(super) fn new(value: Versioned, now_us: u64) -> Self {
        Self {
            epoch: value.version.epoch,
            first_bytes: value.bytes(),
            value,
            stored_count: 0,
            unflushed: VecDeque::new(),
            written_us: now_us,
            dirty_since_us: now_us,
            write_back_us: None,
            leaving: false,
            leaving_for: None,
        }
    }

    /// Whether main memory lacks the value that readers see.
    pub(super) fn is_dirty(&self) -> bool {
        self.value.version.count > self.stored_count
    }

    /// The newest value, flushed or not.
    pub(super) fn newest(&self) -> &Versioned {
        self.unflushed.back().map_or(&self.value, |write| &write.value)
    }
}

impl State {
    /// The state's name in the literature.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Invalid => "I",
            Self::Clean(clean) if clean.state == LineState::M => "M",
            Self::Clean(clean) if clean.state == LineState::E => "E",
            Self::Clean(_) => "S",
            Self::Reading(reading) if reading.poisoned_through == reading.request => "IS_I",
            Self::Reading(_) => "IS",
            Self::Writing(writing) if writing.held == LineState::I => "IM",
            Self::Writing(_) => "SM",
            Self::Owned(_) => "M",
            Self::Leaving(_) => "MI",
        }
    }

    /// Whether the node owns the key in this state, or has asked to.
    pub(super) fn may_own(&self) -> bool {
        matches!(self, Self::Owned(_) | Self::Leaving(_) | Self::Writing(_))
    }

    /// Bytes that the line counts for; None if there is no line.
    pub(super) fn line_bytes(&self, key: &str, config: &Config) -> Option<usize> {
        matches!(self, Self::Clean(_) | Self::Owned(_) | Self::Leaving(_))
            .then(|| config.line_overhead_bytes + key.len() + self.bytes())
    }

    /// Bytes of the value.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Invalid | Self::Reading(_) | Self::Writing(_) => 0,
            Self::Clean(clean) => clean.value.bytes(),
            Self::Owned(owned) => owned.value.bytes(),
            Self::Leaving(leaving) => leaving.value.bytes(),
        }
    }
}
