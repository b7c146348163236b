//! The facts of each command, found by asking its `Spec` about sample requests. So `specs!` stays their only source.
//!
//! A sample is the smallest request that has one part, the focus, at a chosen size. The size of a number is its value,
//! of a text or list its length, of an optional part or a flag 0 or 1, and of an enum the index of its case.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use serde_json::{Value, json};
use trine_protocol::command::{AnsweredBy, Repeat};
use trine_protocol::limits::{
    EVERY_MS_MIN, FRAME_BYTES_MAX, JOIN_MEMBERS_MAX, LIST_MAX, PERMITS_MAX, RATE_PERIOD_MS_MIN, SESSION_MS_MIN,
};
use trine_protocol::needs::{Action, Need};
use trine_protocol::placement::Ring;
use trine_protocol::spec::Sends;
use trine_protocol::{Command, ErrorCode, Request};

use super::{Case, Content, Field, Shape, Type, definition};

/// These take, keep or return a lock or a delivery, which a client that has lost another one must still be able to do.
/// Any other command that changes something is a write.
const HOLDING: [Command; 13] = [
    Command::Acquire,
    Command::AcquireInLine,
    Command::Renew,
    Command::Release,
    Command::Cancel,
    Command::Dequeue,
    Command::Receive,
    Command::Extend,
    Command::Retime,
    Command::GiveBack,
    Command::Nack,
    Command::Snooze,
    Command::Decline,
];

/// Long enough for all texts of a sample to differ.
const TEXT_BYTES: u64 = 4;
/// No part of a sample has this size, unless it is the focus.
const MARK: u64 = 77;

/// Sizes for the fields that a rule ties to others. Each sample is made twice, with the first and with the second
/// sizes, and the bounds of a field include all that either accepts.
const SIZES: &[(&str, [u64; 2])] = &[
    ("BatchMessage.body", [0, 0]),
    ("ChangeMessages.retry", [0, 0]),
    ("HandOff.enqueue", [1, 1]),
    ("Header.name", [TEXT_BYTES, 1]),
    ("Header.value", [0, 0]),
    ("Hold.by", [0, 1]),
    ("Hold.subject", [0, 1]),
    ("MapJobs.from", [0, 0]),
    ("MapJobs.items", [JOIN_MEMBERS_MAX as u64, 1]),
    ("Mode.Permits.of", [PERMITS_MAX as u64; 2]),
    ("OpenSession.timeout_ms", [0, SESSION_MS_MIN as u64]),
    ("Rate.count", [1, 0]),
    ("Rate.per_ms", [RATE_PERIOD_MS_MIN as u64; 2]),
    ("ReadJobValue.which", [2, 2]),
    ("SubscribeQueue.lease_ms", [0, SESSION_MS_MIN as u64]),
    ("Timing.cron", [1, 0]),
    ("Timing.every_ms", [0, EVERY_MS_MIN]),
    ("Transact.enqueue", [1, 1]),
    ("Unique.replace", [1, 1]),
    ("WriteKeys.atomic", [1, 1]),
];

/// A part of a request: the whole, a field, or an element of a list.
#[derive(Clone)]
struct Part {
    /// The fields and cases that lead to it, and `*` for the elements of a list.
    path: Vec<&'static str>,
    /// Its type and field, such as `Policy.weights`, which is the same in each request that has it.
    name: String,
    kind: &'static Type,
    has_default: bool,
}

impl Part {
    fn child(&self, steps: &[&'static str], name: String, kind: &'static Type) -> Self {
        Self { path: [&self.path, steps].concat(), name, kind, has_default: false }
    }

    fn field(&self, steps: &[&'static str], owner: &str, field: &'static Field) -> Self {
        let steps = [steps, &[field.name.as_str()]].concat();
        let part = self.child(&steps, format!("{owner}.{}", field.name), &field.kind);
        Self { has_default: field.default.is_some(), ..part }
    }

    fn element(&self, kind: &'static Type) -> Self {
        self.child(&["*"], format!("{}.*", self.name), kind)
    }

    fn content(&self, owner: &str, case: &'static Case) -> Vec<Self> {
        let name = format!("{owner}.{}", case.name);
        match &case.content {
            None => Vec::new(),
            Some(Content::Value(kind)) => vec![self.child(&[&case.name], name, kind)],
            Some(Content::Fields(fields)) => {
                fields.iter().map(|field| self.field(&[&case.name], &name, field)).collect()
            }
        }
    }

    /// Its size in a sample whose focus is elsewhere.
    fn usual_size(&self, round: usize) -> u64 {
        match SIZES.iter().find(|(name, _)| *name == self.name) {
            Some((_, sizes)) => sizes[round],
            None if self.has_default => 0,
            None if self.is_text() => TEXT_BYTES,
            None => 1,
        }
    }

    fn is_text(&self) -> bool {
        matches!(self.kind, Type::Scalar(scalar) if scalar == "text" || scalar == "bytes")
    }

    /// The largest size to try. None for a part without bounds.
    fn size_max(&self) -> Option<u64> {
        match self.kind {
            _ if self.is_text() => Some(FRAME_BYTES_MAX as u64),
            Type::List { .. } => Some(LIST_MAX as u64 + 1),
            Type::Scalar(scalar) => Some(u64::MAX >> (64 - scalar.strip_prefix('u')?.parse::<u32>().unwrap())),
            _ => None,
        }
    }

    /// This part and all below it.
    fn with_inner_parts(self) -> Vec<Self> {
        let inner = match self.kind {
            Type::Optional { optional } => return Self { kind: optional, ..self }.with_inner_parts(),
            Type::Scalar(_) | Type::Result { .. } => Vec::new(),
            Type::List { list } => vec![self.element(list)],
            Type::Named { name, module } => match &definition(module, name).shape {
                Shape::Fields(fields) => fields.iter().map(|field| self.field(&[], name, field)).collect(),
                Shape::Cases(cases) => cases.iter().flat_map(|case| self.content(name, case)).collect(),
            },
        };
        std::iter::once(self).chain(inner.into_iter().flat_map(Self::with_inner_parts)).collect()
    }
}

struct Sample<'a> {
    focus: &'a Part,
    size: u64,
    /// Chooses the column of [`SIZES`].
    round: usize,
    texts: usize,
}

impl Sample<'_> {
    fn value(&mut self, part: &Part) -> Value {
        let to_focus = self.focus.path.strip_prefix(part.path.as_slice());
        let size = match to_focus {
            Some([]) => self.size,
            Some(_) => 1,
            None => part.usual_size(self.round),
        };
        match part.kind {
            Type::Scalar(_) if part.is_text() => self.text(size as usize),
            Type::Scalar(scalar) if scalar == "bool" => json!(size > 0),
            Type::Scalar(_) => json!(size),
            Type::Optional { .. } if size == 0 && to_focus.is_none() => Value::Null,
            Type::Optional { optional } => self.value(&Part { kind: optional, ..part.clone() }),
            Type::List { list } => (0..size).map(|_| self.value(&part.element(list))).collect(),
            Type::Result { .. } => panic!("a request has no result"),
            Type::Named { name, module } => match &definition(module, name).shape {
                Shape::Fields(fields) => fields.iter().map(|field| self.value(&part.field(&[], name, field))).collect(),
                Shape::Cases(cases) => {
                    let next = to_focus.and_then(|steps| steps.first().copied());
                    let with_focus = cases.iter().find(|case| Some(case.name.as_str()) == next);
                    self.case(part, name, with_focus.unwrap_or(&cases[size as usize % cases.len()]))
                }
            },
        }
    }

    fn case(&mut self, part: &Part, owner: &str, case: &'static Case) -> Value {
        let mut content: Vec<Value> = part.content(owner, case).iter().map(|inner| self.value(inner)).collect();
        match case.content {
            None => json!(case.name),
            Some(Content::Value(_)) => json!({ &case.name: content.remove(0) }),
            Some(Content::Fields(_)) => json!({ &case.name: content }),
        }
    }

    fn text(&mut self, bytes: usize) -> Value {
        self.texts += 1;
        let mut text = self.texts.to_string() + &"x".repeat(bytes);
        if bytes > 0 {
            // Without a namespace, all locks would be in one group.
            text.replace_range(bytes - 1.., "/");
        }
        text.truncate(bytes);
        text.into()
    }
}

/// Makes the samples of one command.
struct Probe {
    command: Command,
    /// The whole request comes first.
    parts: Vec<Part>,
}

impl Probe {
    fn new(command: Command) -> Self {
        let kind = Box::leak(Box::new(Type::Named { name: command.name().into(), module: command.module().into() }));
        let whole = Part { path: Vec::new(), name: String::new(), kind, has_default: false };
        Self { command, parts: whole.with_inner_parts() }
    }

    /// None if a list is too long for the decoder.
    fn request(&self, focus: &Part, size: u64, round: usize) -> Option<Request> {
        let message = Sample { focus, size, round, texts: 0 }.value(&self.parts[0]);
        let body = rmp_serde::to_vec(&(json!([]), message)).unwrap();
        match Request::decode(self.command, &body) {
            Ok((_, request)) => Some(request),
            Err(error) if error.code == ErrorCode::InvalidArgument => None,
            Err(error) => panic!("the sample for {} is malformed: {error}", focus.name),
        }
    }

    /// Each part that has a size, with a request in which it alone has the size [`MARK`].
    fn marked(&self) -> impl Iterator<Item = (&Part, Request)> {
        let sized = self.parts.iter().filter(|part| part.size_max().is_some());
        sized.map(|part| (part, self.request(part, MARK, 0).unwrap()))
    }

    /// The lowest and the highest size of a part that a node accepts. None if it refuses the usual one.
    fn bounds(&self, part: &Part, size_max: u64, round: usize) -> Option<(u64, u64)> {
        let accepts = |size| {
            self.request(part, size, round).is_some_and(|mut request| {
                request.cut_notes();
                request.check().is_ok()
            })
        };
        let usual = part.usual_size(round);
        accepts(usual).then(|| (edge(usual, 0, accepts), edge(usual, size_max, accepts)))
    }
}

/// The last size on the way from `accepted` to `end` that is accepted. Steps begin small: large samples are slow.
fn edge(mut accepted: u64, end: u64, accepts: impl Fn(u64) -> bool) -> u64 {
    if accepted == end || (end > FRAME_BYTES_MAX as u64 && accepts(end)) {
        return end;
    }
    let (mut step, mut is_past_edge) = (1_u64, false);
    while step > 0 && accepted != end {
        let distance = step.min(accepted.abs_diff(end));
        let next = if accepted < end { accepted + distance } else { accepted - distance };
        if accepts(next) {
            accepted = next;
        } else {
            is_past_edge = true;
        }
        step = if is_past_edge { step / 2 } else { step.saturating_mul(2) };
    }
    accepted
}

/// The lowest and the highest size of each part of a request that has bounds, by the name of the part.
pub(super) fn bounds() -> Value {
    let mut found = BTreeMap::new();
    // A node does not check the messages of a transfer again, so that command would lift the bounds of every batch.
    let of_clients = Command::ALL.iter().copied().filter(|command| *command != Command::ApplyTransfer);
    for probe in of_clients.map(Probe::new) {
        for part in &probe.parts {
            let Some(size_max) = part.size_max() else { continue };
            let (widest, _) = found.entry(part.name.clone()).or_insert((None, size_max));
            for (min, max) in (0..2).filter_map(|round| probe.bounds(part, size_max, round)) {
                let (lowest, highest) = widest.unwrap_or((min, max));
                *widest = Some((lowest.min(min), highest.max(max)));
            }
        }
    }
    let rows = found.into_iter().filter_map(|(name, (widest, size_max))| {
        let (min, max) = widest.unwrap_or_else(|| panic!("a node refuses each sample for {name}: add a row to SIZES"));
        ((min, max) != (0, size_max)).then(|| json!({"of": name, "min": min, "max": max}))
    });
    rows.collect()
}

/// The facts of a command that follow from its `Spec`.
pub(super) fn facts(command: Command) -> serde_json::Map<String, Value> {
    let probe = Probe::new(command);
    let usual = probe.request(&probe.parts[0], 1, 0).unwrap();
    let wait = probe.marked().find(|(_, request)| u64::from(request.wait_ms()) == MARK);
    let facts = [
        ("answered_by", json!(format!("{:?}", command.answered_by()))),
        ("writes", json!(writes(&usual))),
        ("sends", sends(&probe)),
        ("place", routing(&probe, &usual)),
        ("wait", json!(wait.map(|(part, _)| part.path.join(".")))),
    ];
    facts.into_iter().map(|(name, fact)| (name.to_owned(), fact)).collect()
}

/// For a command that can be a mere send: the field with its queue, and the fields that make it more than a send.
fn sends(probe: &Probe) -> Value {
    let mut queue = None;
    let mut other_steps = BTreeSet::new();
    for (part, request) in probe.marked() {
        match request.sends() {
            Sends::Only(name) if name.len() as u64 == MARK => queue = Some(part.path.join(".")),
            Sends::WithOtherSteps => other_steps.extend(part.path.first().copied()),
            Sends::Only(_) | Sends::Nothing => {}
        }
    }
    queue.map_or(Value::Null, |queue| json!({"queue": queue, "other_steps": other_steps}))
}

/// The classes that a command is in, with some of its fields or with all.
pub(crate) fn classes(command: Command) -> Vec<&'static str> {
    let probe = Probe::new(command);
    // These sizes reach both values of a flag, and each case of a small enum.
    let sized = probe.parts.iter().flat_map(|part| (0..4).map(move |size| (part, size)));
    let samples: Vec<Request> = sized.filter_map(|(part, size)| probe.request(part, size, 0)).collect();
    let classes = [
        ("sends", samples.iter().any(|request| request.sends() != Sends::Nothing)),
        ("begins work", samples.iter().any(Request::begins_work)),
        ("frees room", samples.iter().any(Request::frees_room)),
        ("topics", samples.iter().any(Request::applies_to_topic)),
    ];
    classes.into_iter().filter_map(|(name, is_in_class)| is_in_class.then_some(name)).collect()
}

fn writes(request: &Request) -> bool {
    let (command, needs) = (request.command(), request.needs());
    let changes = match command.answered_by() {
        AnsweredBy::Log => needs != [Need::Session],
        AnsweredBy::Cache => command.repeat() == Repeat::Never,
        _ => {
            matches!(command, Command::CallJob | Command::MapJobs | Command::EraseJobs | Command::RerunJob)
                || needs.contains(&Need::Somewhere(Action::ClusterChange))
        }
    };
    changes && !HOLDING.contains(&command)
}

/// Null for no group, a group's number, the field that has one, or the names that are all in the group.
fn routing(probe: &Probe, usual: &Request) -> Value {
    // Two names may share a group by chance, but hardly in both rings.
    static RINGS: LazyLock<[Ring; 2]> = LazyLock::new(|| [1, 2].map(|more| Ring::new(MARK as u32 + more).unwrap()));
    let Some(usual_group) = RINGS[0].group_of_request(usual) else { return Value::Null };
    let mut names = Vec::new();
    for (part, request) in probe.marked() {
        if part.path == ["group"] && RINGS[0].group_of_request(&request) == Some(MARK as u32) {
            return json!("group");
        }
        let service = request.needs().into_iter().find_map(|need| match need {
            Need::On(action, name) if name.len() as u64 == MARK => Some(action.service()),
            _ => None,
        });
        // A name counts if it chooses the group, or if a node refuses it in another one.
        let counts = RINGS.iter().any(|ring| {
            ring.group_of_request(&request) != ring.group_of_request(usual) || ring.check_colocated(&request).is_err()
        });
        if let Some(service) = service.filter(|_| counts) {
            names.push(json!({"service": service, "path": part.path.join(".")}));
        }
    }
    let has_names = usual.needs().iter().any(|need| matches!(need, Need::On(..)));
    assert_eq!(has_names, !names.is_empty(), "the names of {}", probe.command.name());
    if has_names { names.into() } else { json!(usual_group) }
}
