//! The sections of the contract that describe types: one for each command and push, on the page of its service.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::LazyLock;

use trine_protocol::{Command, Push};

use super::schema::{Case, Content, Definition, Field, Shape, TYPES, Type, definition, with_links};

pub(crate) const README: &str = "README.md";

/// A section of the contract, with the types that are defined there.
pub(crate) struct Section {
    /// The path of its page from the root of the crate.
    pub(crate) page: String,
    /// The name in the markers around it.
    pub(crate) block: &'static str,
    heading: String,
    command: Option<Command>,
    types: Vec<&'static Definition>,
}

/// Each type is defined once: a message in its own section, any other type where its service first uses it.
pub(crate) static SECTIONS: LazyLock<Vec<Section>> = LazyLock::new(|| {
    let fixed = [
        ("header", "2. Bodies", "command", "RequestHeader"),
        ("hello", "3. Life of a connection", "handshake", "Hello"),
        ("welcome", "3. Life of a connection", "handshake", "Welcome"),
        ("error", "9. Errors", "error", "Error"),
    ];
    let mut sections = Vec::from(fixed.map(|(block, heading, module, name)| {
        let types = vec![definition(module, name)];
        Section { page: README.into(), block, heading: heading.into(), command: None, types }
    }));
    let of_service = |module: &str, heading: String, command, types| Section {
        page: page_of(module),
        block: "messages",
        heading,
        command,
        types,
    };
    let commands = Command::ALL.iter().map(|command| (command.code(), command.name(), command.module()));
    for (code, name, module) in commands.chain(Push::ALL.iter().copied()) {
        let types = vec![definition(module, name)];
        sections.push(of_service(module, format!("{code:#06x} {name}"), Command::from_code(code), types));
    }
    let mut assigned: BTreeSet<_> = sections.iter().map(|section| key(section.types[0])).collect();
    for section in &mut sections {
        let mut next = section.types[0].parts();
        next.extend(section.command.map(|command| (command.module(), command.answer_name())));
        next.reverse();
        while let Some((module, name)) = next.pop() {
            let is_service = Command::ALL.iter().any(|command| command.module() == module);
            if (!is_service || page_of(module) == section.page) && assigned.insert((module, name)) {
                section.types.push(definition(module, name));
                next.extend(definition(module, name).parts().into_iter().rev());
            }
        }
    }
    // Only other services use these.
    for left in TYPES.iter().filter(|known| !assigned.contains(&key(known))) {
        sections.push(of_service(&left.module, left.name.clone(), None, vec![left]));
    }
    sections
});

fn key(definition: &Definition) -> (&str, &str) {
    (&definition.module, &definition.name)
}

fn page_of(service: &str) -> String {
    format!("docs/{service}.md")
}

/// The anchor that GitHub gives a heading.
pub(crate) fn anchor(heading: &str) -> String {
    let lower = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    lower.chars().filter(|c| c.is_alphanumeric() || *c == '-').collect()
}

pub(crate) fn table(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut text = format!("| {} |\n|{}\n", head.join(" | "), " --- |".repeat(head.len()));
    for row in rows {
        writeln!(text, "| {} |", row.join(" | ")).unwrap();
    }
    text
}

/// The section that defines a type. The module decides between types of one name.
fn home(module: &str, name: &str) -> Option<&'static Section> {
    let named = || TYPES.iter().filter(|known| known.name == name);
    let found = named().find(|known| known.module == module).or_else(|| named().next())?;
    SECTIONS.iter().find(|section| section.types.iter().any(|known| key(known) == key(found)))
}

/// A link from `README.md` to the section of a message.
pub(crate) fn link_from_readme(module: &str, name: &str) -> String {
    SECTIONS[0].link(module, name)
}

impl Section {
    /// The Markdown of the section. Those of `README.md` stand below headings that are written by hand.
    pub(crate) fn text(&self) -> String {
        let mut paragraphs = Vec::new();
        let (first, others) = self.types.split_first().unwrap();
        let doc = self.linked(&first.module, &first.doc);
        let (doc, errors) = doc.split_once("\n\nErrors: ").unwrap_or((&doc, ""));
        if self.page == README {
            paragraphs.push(format!("**`{}`**: {doc}", first.name));
        } else {
            paragraphs.extend([format!("### {}", self.heading), doc.into()]);
        }
        paragraphs.push(self.shape(first));
        if let Some(command) = self.command {
            let answer = self.link(command.module(), command.answer_name());
            paragraphs.push(format!("Answer: {answer}. Repeat: `{:?}`.", command.repeat()));
        }
        if !errors.is_empty() {
            paragraphs.push(format!("Errors: {errors}"));
        }
        for other in others {
            paragraphs.push(format!("**`{}`**: {}", other.name, self.linked(&other.module, &other.doc)));
            paragraphs.push(self.shape(other));
        }
        paragraphs.iter().map(|paragraph| paragraph.trim_end()).collect::<Vec<_>>().join("\n\n") + "\n"
    }

    fn shape(&self, definition: &Definition) -> String {
        let module = &definition.module;
        match &definition.shape {
            Shape::Fields(fields) if fields.is_empty() => format!("`{}` has no fields.", definition.name),
            Shape::Fields(fields) => {
                let row = |field: &Field| {
                    let left_out = if field.left_out_if_empty { " Left out if empty." } else { "" };
                    vec![format!("`{}`", field.name), self.typed(field), self.linked(module, &field.doc) + left_out]
                };
                table(&["field", "type", "range and meaning"], fields.iter().map(row))
            }
            Shape::Cases(cases) => {
                table(&["case", "content", "meaning"], cases.iter().map(|case| self.case(module, case)))
            }
        }
    }

    fn case(&self, module: &str, case: &Case) -> Vec<String> {
        let mut meaning = case.doc.clone();
        let content = match &case.content {
            None => "none".into(),
            Some(Content::Value(kind)) => self.kind(kind),
            Some(Content::Fields(fields)) => {
                for field in fields.iter().filter(|field| !field.doc.is_empty()) {
                    write!(meaning, " `{}`: {}", field.name, field.doc).unwrap();
                }
                let field = |field: &Field| format!("`{}` ({})", field.name, self.typed(field));
                fields.iter().map(field).collect::<Vec<_>>().join(", ")
            }
        };
        vec![format!("`{}`", case.name), content, self.linked(module, &meaning)]
    }

    fn typed(&self, field: &Field) -> String {
        let kind = self.kind(&field.kind);
        match &field.default {
            Some(case) if case.starts_with(char::is_uppercase) => format!("{kind}, default `{case}`"),
            Some(default) => format!("{kind}, default {default}"),
            None => kind,
        }
    }

    fn kind(&self, kind: &Type) -> String {
        match kind {
            Type::Scalar(scalar) => scalar.clone(),
            Type::Optional { optional } => format!("{} or nil", self.kind(optional)),
            Type::List { list } => format!("list of {}", self.kind(list)),
            Type::Result { ok, err } => format!("result of {} or {}", self.kind(ok), self.kind(err)),
            Type::Named { name, module } => self.link(module, name),
        }
    }

    fn linked(&self, module: &str, doc: &str) -> String {
        with_links(doc, |target| self.link(module, target))
    }

    /// The name of a type, a field or a limit; as a link if another section defines the type.
    fn link(&self, module: &str, target: &str) -> String {
        let name = target.split('.').next().unwrap_or_default();
        let Some(home) = home(module, name) else {
            let is_limit = trine_protocol::limits::ALL.iter().any(|limit| limit.0 == name);
            assert!(is_limit, "a comment in {module} links to {target}, which is not part of the contract");
            return format!("`{target}`");
        };
        let page = match home.page.strip_prefix("docs/") {
            _ if home.page == self.page && home.heading == self.heading => return format!("`{target}`"),
            _ if home.page == self.page => String::new(),
            _ if self.page == README => home.page.clone(),
            Some(sibling) => sibling.into(),
            None => format!("../{README}"),
        };
        format!("[`{target}`]({page}#{})", anchor(&home.heading))
    }
}
