//! The bodies of the native protocol.

use std::collections::BTreeSet;

use serde_json::Value;
use trine_primitives::random::Random;
use trine_protocol::limits::FRAME_BYTES_MAX;
use trine_protocol::{Command, Request};

/// Bytes that a body leaves free in its frame.
const MARGIN_BYTES: usize = 1024;
/// Random forms of a command that are tried: until each field was in a valid one.
const FORMS_MIN: usize = 300;
const FORMS_MAX: usize = 20_000;
/// The request's deadline, after which a wait is answered.
const DEADLINE_MS: u8 = 50;
/// Optional fields that no valid request has: a called job gets its unique key from its step.
const ALWAYS_ABSENT: [&str; 5] = [
    "CallJob.job.unique",
    "BeginCall.job.unique",
    "MapJobs.messages.job.unique",
    "MapJobs.messages.job.join",
    "MapJobs.messages.job.member",
];

/// One request.
pub(crate) struct Case {
    pub(crate) what: String,
    /// Whether every field is within its limit.
    pub(crate) is_valid: bool,
    form: Form,
}

impl Case {
    pub(crate) fn body(&self) -> Vec<u8> {
        self.form.body()
    }
}

/// A request in which the cases and the optional fields are chosen, and the sizes can still change.
#[derive(Clone)]
struct Form {
    message: Part,
    fields: Vec<Field>,
}

#[derive(Clone)]
struct Field {
    path: String,
    kind: Kind,
    /// The value of a number, the bytes of a text, the items of a list.
    size: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Number { max: u64 },
    Text,
    List,
}

/// The numbers are indexes in [`Form::fields`].
#[derive(Clone)]
enum Part {
    Bytes(Vec<u8>),
    Field(usize),
    List(usize, Box<Part>),
    Sequence(Vec<Part>),
}

struct Chooser<'a> {
    schema: &'a Value,
    random: &'a mut Random,
    fields: Vec<Field>,
}

impl Chooser<'_> {
    fn below(&mut self, end: usize) -> usize {
        self.random.below(end as u64) as usize
    }

    fn field(&mut self, path: &str, kind: Kind, size: u64) -> usize {
        self.fields.push(Field { path: path.to_owned(), kind, size });
        self.fields.len() - 1
    }

    fn part(&mut self, path: &str, of: &Value) -> Part {
        let number = |max: u64| (Kind::Number { max }, 1);
        let (kind, size) = match of.as_str() {
            Some("bool") => return Part::Bytes(vec![0xc2 + self.below(2) as u8]),
            Some("text" | "bytes") => (Kind::Text, 6),
            Some("u8") => number(u8::MAX.into()),
            Some("u16") => number(u16::MAX.into()),
            Some("u32") => number(u32::MAX.into()),
            Some("i64") => number(i64::MAX.unsigned_abs()),
            Some("u64") => number(u64::MAX),
            Some(other) => panic!("{path} has the unknown type {other}"),
            None => return self.composite(path, of),
        };
        // Some fields must be 0 or empty if another one is not.
        let size = if self.below(5) == 0 { 0 } else { size };
        Part::Field(self.field(path, kind, size))
    }

    fn composite(&mut self, path: &str, of: &Value) -> Part {
        if let Some(inner) = of.get("optional") {
            let is_absent = self.below(2) == 0 || ALWAYS_ABSENT.contains(&path);
            return if is_absent { Part::Bytes(vec![0xc0]) } else { self.part(path, inner) };
        }
        if let Some(item) = of.get("list") {
            if self.below(2) == 0 {
                return Part::Bytes(vec![0x90]);
            }
            return Part::List(self.field(path, Kind::List, 1), Box::new(self.part(&format!("{path}[]"), item)));
        }
        let types = self.schema["types"].as_array().expect("types");
        let named = types.iter().find(|it| it["name"] == of["name"] && it["module"] == of["module"]);
        let named = named.unwrap_or_else(|| panic!("{path} has the unknown type {of}"));
        let Some(cases) = named["cases"].as_array() else { return self.members(path, named) };
        let case = &cases[self.below(cases.len())];
        let name = case["name"].as_str().expect("a name");
        let path = format!("{path}.{name}");
        let name = [text_head(name.len()), name.into()].concat();
        let content = match case.get("value") {
            Some(value) => self.part(&path, value),
            None if case.get("fields").is_some() => self.members(&path, case),
            None => return Part::Bytes(name),
        };
        Part::Sequence(vec![Part::Bytes([vec![0x81], name].concat()), content])
    }

    fn members(&mut self, path: &str, of: &Value) -> Part {
        let members = of["fields"].as_array().expect("fields");
        let mut parts = vec![Part::Bytes(head(0x90, 16, 0xdd, members.len()))];
        for member in members {
            parts.push(self.part(&format!("{path}.{}", member["name"].as_str().expect("a name")), &member["type"]));
        }
        Part::Sequence(parts)
    }
}

/// The head of a value with a length: one byte below `short_end`, otherwise five.
fn head(short: u8, short_end: usize, long: u8, length: usize) -> Vec<u8> {
    if length < short_end { vec![short + length as u8] } else { [&[long][..], &(length as u32).to_be_bytes()].concat() }
}

fn text_head(length: usize) -> Vec<u8> {
    head(0xa0, 32, 0xdb, length)
}

impl Form {
    fn body(&self) -> Vec<u8> {
        let mut body = vec![0x92, 0x91, DEADLINE_MS];
        self.write(&self.message, &mut 0, &mut body);
        body
    }

    /// `texts` counts the texts, so that each differs from the others. Stops when the frame is overfull.
    fn write(&self, part: &Part, texts: &mut u32, out: &mut Vec<u8>) {
        match part {
            _ if out.len() > FRAME_BYTES_MAX => {}
            Part::Bytes(bytes) => out.extend_from_slice(bytes),
            Part::Sequence(parts) => parts.iter().for_each(|part| self.write(part, texts, out)),
            Part::Field(field) => match self.fields[*field] {
                Field { kind: Kind::Text, size, .. } => {
                    *texts += 1;
                    let mut text = vec![1; size as usize];
                    text.iter_mut().skip(1).zip(format!("{texts:05}").bytes()).for_each(|(byte, digit)| *byte = digit);
                    out.append(&mut text_head(text.len()));
                    out.append(&mut text);
                }
                Field { size: size @ 0..128, .. } => out.push(size as u8),
                Field { size, .. } => out.extend([0xcf].into_iter().chain(size.to_be_bytes())),
            },
            Part::List(field, item) => {
                let items = self.fields[*field].size as usize;
                out.append(&mut head(0x90, 16, 0xdd, items));
                if items < 1_000 {
                    (0..items).for_each(|_| self.write(item, texts, out));
                } else {
                    let mut one = Vec::new();
                    self.write(item, texts, &mut one);
                    out.append(&mut one.repeat(items.min(FRAME_BYTES_MAX / one.len() + 1)));
                }
            }
        }
    }

    fn with(&self, field: usize, size: u64) -> Self {
        let mut changed = self.clone();
        changed.fields[field].size = size;
        changed
    }

    fn fits_a_frame(&self) -> bool {
        self.body().len() <= FRAME_BYTES_MAX - MARGIN_BYTES
    }

    fn is_valid(&self, command: Command) -> bool {
        self.fits_a_frame() && Request::decode(command, &self.body()).is_ok_and(|(_, request)| request.check().is_ok())
    }

    /// The largest size of a field with which the form still has a property. The steps double first.
    fn largest(&self, field: usize, holds: impl Fn(&Self) -> bool) -> u64 {
        let Field { kind, size: mut good, .. } = self.fields[field];
        let mut end = if let Kind::Number { max } = kind { max } else { FRAME_BYTES_MAX as u64 };
        let mut has_failed = false;
        while good < end {
            let next =
                if has_failed { good + (end - good).div_ceil(2) } else { good.saturating_mul(2).clamp(good + 1, end) };
            match holds(&self.with(field, next)) {
                true => good = next,
                false => (end, has_failed) = (next - 1, true),
            }
        }
        good
    }

    /// A field that fills the frame. The items of a list are as short as they can be.
    fn far_beyond(&self, field: usize) -> Self {
        let Field { path, kind, .. } = &self.fields[field];
        if let Kind::Number { max } = kind {
            return self.with(field, *max);
        }
        let mut form = self.clone();
        let items = format!("{path}[]");
        form.fields.iter_mut().filter(|it| it.path.starts_with(&items)).for_each(|it| it.size = 0);
        let bytes = |size| form.with(field, size).body().len();
        let each = bytes(2_001) - bytes(2_000);
        form.with(field, ((FRAME_BYTES_MAX - MARGIN_BYTES - bytes(0)) / each) as u64 - 8)
    }
}

/// Valid forms that together have every field of the command, each with the fields that no earlier one has.
fn forms(schema: &Value, command: Command, random: &mut Random) -> Vec<(Form, Vec<usize>)> {
    let of = serde_json::json!({ "name": command.name(), "module": command.module() });
    let (mut seen, mut covered, mut forms) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for tried in 0..FORMS_MAX {
        let mut chooser = Chooser { schema, random, fields: Vec::new() };
        let form = Form { message: chooser.part(command.name(), &of), fields: chooser.fields };
        seen.extend(form.fields.iter().map(|field| field.path.clone()));
        if form.is_valid(command) {
            let new: Vec<usize> =
                (0..form.fields.len()).filter(|at| covered.insert(form.fields[*at].path.clone())).collect();
            if forms.is_empty() || !new.is_empty() {
                forms.push((form, new));
            }
        }
        if tried >= FORMS_MIN && seen == covered && !forms.is_empty() {
            return forms;
        }
    }
    panic!("no valid {command:?} has {:?}", seen.difference(&covered));
}

/// The requests of one command: each field at its limit, just above and far beyond, and all at their limits together.
///
/// # Panics
/// If a text or a list has no limit but the frame.
pub(crate) fn cases(schema: &Value, command: Command, random: &mut Random) -> Vec<Case> {
    let is_valid = |form: &Form| form.is_valid(command);
    let mut cases = Vec::new();
    let mut add = |what: String, form: Form| cases.push(Case { what, is_valid: is_valid(&form), form });
    for (form, new) in forms(schema, command, random) {
        for field in new {
            let Field { path, kind, .. } = &form.fields[field];
            let (largest, far) = (form.largest(field, is_valid), form.far_beyond(field));
            assert!(matches!(kind, Kind::Number { .. }) || !is_valid(&far), "{path} has no limit");
            add(format!("{path} at its limit of {largest}"), form.with(field, largest));
            if largest < far.fields[field].size {
                add(format!("{path} just above its limit"), form.with(field, largest + 1));
                add(format!("{path} far beyond its limit"), far);
            }
        }
        // Lists and texts may share a limit. A list comes before its items, so each grows first once.
        let forwards: Vec<usize> = (0..form.fields.len()).collect();
        for order in [forwards.iter().rev().copied().collect(), forwards] {
            let grow = |form: Form, field: usize| form.with(field, form.largest(field, is_valid));
            let mut order: Vec<usize> = order;
            // Numbers are found sooner while the body is small.
            order.sort_by_key(|field| !matches!(form.fields[*field].kind, Kind::Number { .. }));
            add(format!("{command:?} with everything at its limit"), order.into_iter().fold(form.clone(), grow));
        }
    }
    cases
}
